//! Builds the small guest image, creates a machine from it, and queries that over HTTP and from the inside.

use std::{path::Path, process::Command, time::Duration};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cloud::{Cloud, finish, until};

/// Time limit for a guest to boot: seconds with KVM and half a minute emulated; five at once on two cores take longer.
pub const BOOT: Duration = Duration::from_secs(300);
/// Time limit of an HTTP request to an emulated guest on a busy machine.
const ANSWER: Duration = Duration::from_secs(15);

/// A tenant with its one network.
#[derive(Clone)]
pub struct Tenant {
    pub name: &'static str,
    pub vni: u64,
    /// The id of the tenant's network.
    pub network: String,
}

#[derive(Clone)]
pub struct Guest {
    pub name: String,
    pub tenant: Tenant,
    pub id: String,
    pub node: String,
    pub ip: String,
}

/// The report of a guest about itself.
#[derive(Debug)]
pub struct Info {
    pub hostname: String,
    /// Number of times that its disk has booted.
    pub boots: u64,
    /// Counter in its memory, which goes up twice a second while it runs.
    pub counter: u64,
}

impl Tenant {
    /// Creates a tenant with a network of this range, whose machines let HTTP in.
    ///
    /// # Errors
    /// What the cloud answered.
    pub fn create(cloud: &Cloud, name: &'static str, range: &str) -> Result<Self> {
        cloud.ask(&["tenant", "create", name])?;
        let network = cloud.ask(&["network", "create", "blue", "--range", range, "--tenant", name])?;
        cloud.ask(&["security-group", "create", "default", "--in", "tcp/80", "--tenant", name])?;
        let id = network["id"].as_str().context("the network has no id")?;
        Ok(Self { name, network: id.into(), vni: network["vni"].as_u64().context("the network has no VNI")? })
    }

    /// Returns the arguments that create a machine here and wait until it runs.
    pub fn create_arguments<'a>(&self, name: &'a str, wait: &'a str) -> Vec<&'a str> {
        vec![
            "vm",
            "create",
            name,
            "--image",
            "guest",
            "--flavor",
            "tiny",
            "--network",
            "blue",
            "--tenant",
            self.name,
            wait,
            "--output",
            "json",
        ]
    }
}

impl Guest {
    /// Looks up a tenant's machine by name, with its node and IP address.
    ///
    /// # Errors
    /// When the machine is not there or has no node or address.
    pub fn find(cloud: &Cloud, tenant: &Tenant, name: &str) -> Result<Self> {
        let vm = cloud.ask(&["vm", "show", name, "--tenant", tenant.name])?;
        let nodes = cloud.ask(&["node", "list"])?;
        let is_its = |node: &&Value| node["id"] == vm["node"] || node["name"] == vm["node"];
        let node = nodes["nodes"].as_array().and_then(|nodes| nodes.iter().find(is_its));
        let text = |field: &str, value: &Value| {
            value
                .as_str()
                .filter(|text| !text.is_empty())
                .map(str::to_owned)
                .with_context(|| format!("no {field} in {vm}"))
        };
        Ok(Self {
            name: text("name", &vm["name"])?,
            tenant: tenant.clone(),
            id: text("id", &vm["id"])?,
            node: text("node", &node.unwrap_or(&Value::Null)["name"])?,
            ip: text("address", &vm["nics"][0]["ip"])?,
        })
    }

    /// Returns the present state of the machine, as the cloud reports it.
    ///
    /// # Errors
    /// What the cloud answered.
    pub fn show(&self, cloud: &Cloud) -> Result<Value> {
        cloud.ask(&["vm", "show", &self.name, "--tenant", self.tenant.name])
    }

    /// Suspends, resumes, reboots, stops or starts the machine, and waits until it is done.
    ///
    /// # Errors
    /// What the cloud answered.
    pub fn tell(&self, cloud: &Cloud, verb: &str) -> Result<()> {
        cloud.run(&["vm", verb, &self.name, "--tenant", self.tenant.name, "--wait"]).map(|_| ())
    }

    /// Returns the guest's report about itself, asked from its network on its own host; `None` while it does not answer.
    pub fn info(&self, cloud: &Cloud) -> Option<Info> {
        let url = format!("http://{}/cgi-bin/info", self.ip);
        parse(&cloud.http(&self.node, &self.tenant.network, &url, None, ANSWER)?)
    }

    /// Waits until the guest answers over HTTP, and checks its hostname.
    ///
    /// # Errors
    /// When it does not answer in time, or somebody else answers.
    pub fn booted(&self, cloud: &Cloud) -> Result<Info> {
        let info = until(&format!("{} answers over HTTP", self.name), BOOT, || Ok(self.info(cloud)))?;
        ensure!(info.hostname == self.name, "'{}' answers at the address of {}", info.hostname, self.name);
        Ok(info)
    }

    /// Makes this guest send a request to `ip` in its network. Returns the name of the guest that answers; `None` when nobody does.
    ///
    /// # Errors
    /// When the guest itself does not answer: then nothing is known.
    pub fn asks(&self, cloud: &Cloud, ip: &str) -> Result<Option<String>> {
        let heard = self.fetches(cloud, &format!("http://{ip}/cgi-bin/info"))?;
        Ok(heard.lines().find_map(parse).map(|info| info.hostname))
    }

    /// Returns what this guest fetches from an address; nothing when nobody answers.
    ///
    /// # Errors
    /// As [`Self::asks`].
    pub fn fetches(&self, cloud: &Cloud, from: &str) -> Result<String> {
        self.runs(cloud, &format!("timeout 8 wget -q -O - {from}; echo"))
    }

    /// Runs a shell script in the guest; returns what it printed.
    ///
    /// # Errors
    /// When the guest does not answer, or the script fails.
    pub fn runs(&self, cloud: &Cloud, script: &str) -> Result<String> {
        let url = format!("http://{}/cgi-bin/sh", self.ip);
        let heard = cloud.http(&self.node, &self.tenant.network, &url, Some(script), ANSWER * 2);
        let heard = heard.with_context(|| format!("{} could not be asked to run: {script}", self.name))?;
        let said = heard.strip_suffix("rc=0\n").or_else(|| heard.strip_suffix("rc=0"));
        Ok(said.with_context(|| format!("in {}, {script}: {heard}", self.name))?.to_owned())
    }
}

/// Builds an image; returns its path.
pub fn build_image(options: &[&str]) -> Result<String> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../image/build.sh").canonicalize()?;
    let output = Command::new(&script).args(options).output().with_context(|| script.display().to_string())?;
    let printed = finish("image/build.sh", &output)?;
    let path = printed.lines().last().map(str::to_owned).context("the script printed no path")?;
    ensure!(Path::new(&path).is_file(), "{path} is not there");
    Ok(path)
}

fn parse(text: &str) -> Option<Info> {
    let value: Value = serde_json::from_str(text.trim()).ok()?;
    Some(Info {
        hostname: value["hostname"].as_str()?.to_owned(),
        boots: value["boots"].as_u64()?,
        counter: value["counter"].as_u64()?,
    })
}
