//! A cloud with one large tenant, in which the tour can be played, and the means to time a request to it.

use std::{path::Path, process::Command, time::Duration};

use anyhow::{Context, Result};
use nix::{time::ClockId, unistd::Pid};
use serde_json::Value;
use testkit::{
    cloud::finish,
    cluster::{Cluster, Options, Share, TIMEOUT},
    simulated_pool::SimulatedCeph,
};

use super::Sample;
use crate::bench::{TENANT, populate, tenant::Tenant};

/// The simulated host that the tour names.
pub const HOST: &str = "host-1";
/// The tenant of the tour's first round.
pub const TOUR_TENANT: &str = "t0001";
/// The kernel adds a thread's time to its process when the thread goes to sleep.
const UNTIL_ASLEEP: Duration = Duration::from_millis(2);

pub struct Cloud {
    large: Tenant,
    pub grpc: jepsen::client::Client,
    /// The token of a member of the large tenant, and its access key as `ID:SECRET`.
    pub member: String,
    pub access_key: String,
}

impl Cloud {
    pub async fn new(root: &Path, size: usize) -> Result<Self> {
        let options = Options { controllers: 1, agents: 3, offer: None, isolated: false, snapshot_every: None };
        let cluster = Cluster::start_with(Share::One, root, options, false).await?;
        let typed = |cluster: &Cluster, line: &str| -> Result<Value> {
            let mut command = cluster.trefoil(&line.split(' ').collect::<Vec<_>>());
            let output = command.args(["--output", "json"]).env("TREFOIL_TENANT", TENANT).current_dir(root).output()?;
            Ok(serde_json::from_str(&finish(line, &output)?)?)
        };
        populate::prepare(&cluster, root, size)?;
        cluster.install_pool("stored")?;
        let (fsid, pool) = (SimulatedCeph::FSID, SimulatedCeph::POOL);
        typed(&cluster, &format!("storage-pool create stored --fsid {fsid} --ceph-pool {pool} --size 1TiB --wait"))?;
        let mut iso = vec![0; 64 << 10];
        iso[0x8000..0x8006].copy_from_slice(b"\x01CD001");
        std::fs::write(root.join("disc.iso"), iso)?;
        for line in [
            "image import disk.raw --name base --format raw",
            "image import disk.raw --name director --format raw",
            "image import disc.iso --name disc --data",
            "image share base --public",
            "image share disc --public",
            "lb image director",
        ] {
            typed(&cluster, line)?;
        }
        let agents: Vec<String> = cluster.running_agents();
        let large = Tenant::fill(cluster, size).await?;
        let cluster = &large.cluster;
        // Only the agents' hosts can run what the tour makes.
        for node in typed(cluster, "node list")?["nodes"].as_array().context("no hosts")? {
            let name = node["name"].as_str().context("no name")?;
            let verb = if agents.iter().any(|it| it == name) { "uncordon" } else { "cordon" };
            typed(cluster, &format!("node {verb} {name}"))?;
        }
        let text = |value: &Value| value.as_str().map(String::from).context("no secret is shown");
        let member = text(&typed(cluster, &format!("user create ann --role member --tenant {TENANT}"))?["token"])?;
        let mut create = cluster.trefoil(&["access-key", "create", "sweep", "--output", "json"]);
        let key: Value = serde_json::from_str(&finish("a key", &create.env("TREFOIL_TOKEN", &member).output()?)?)?;
        let access_key = format!("{}:{}", text(&key["access_key_id"])?, text(&key["secret_access_key"])?);
        let grpc = jepsen::client::Client::new("sweep", &cluster.endpoint(0), cluster.access(), TENANT, TIMEOUT)?;
        Ok(Self { large, grpc, member, access_key })
    }

    pub fn cluster(&self) -> &Cluster {
        &self.large.cluster
    }

    /// Returns the controller's CPU time during a request, and the reply.
    pub async fn timed(&self, request: impl Future<Output = Result<String>>) -> Result<(Sample, String)> {
        let pid = self.cluster().pid(0).context("the controller has ended")?;
        let clock = ClockId::pid_cpu_clock_id(Pid::from_raw(pid.try_into()?))?;
        let before = clock.now()?;
        let reply = request.await?;
        tokio::time::sleep(UNTIL_ASLEEP).await;
        Ok((Sample { cpu: (clock.now()? - before).into(), reply_bytes: reply.len() }, reply))
    }

    pub async fn curl(&self, path: &str, options: &[&str]) -> Result<(Sample, String)> {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--fail-with-body", "--globoff", "--max-time", "60", "--unix-socket"]);
        curl.arg(self.cluster().data(0).join("http.sock")).args(options).arg(format!("http://trefoil{path}"));
        self.timed(async {
            let output = tokio::process::Command::from(curl).output().await?;
            let reply = String::from_utf8_lossy(&output.stdout).into_owned();
            anyhow::ensure!(output.status.success(), "{} {reply:.300}", String::from_utf8_lossy(&output.stderr).trim());
            Ok(reply)
        })
        .await
    }

    pub async fn stop(self) -> Result<()> {
        self.large.cluster.stop().await
    }
}

pub fn bearer(token: &str) -> String {
    format!("Authorization: Bearer {token}")
}
