//! Accidents that put one identity in two places.

use std::fs;

use anyhow::{Context, Result, ensure};
use testkit::cluster::{Cluster, process::Process};

use super::{Held, Proof, alerted, said, soon};

pub async fn join_wrongly(cluster: &mut Cluster, member: usize, proof: &mut Proof) -> Result<Held> {
    let (spare, token) = (cluster.spare("joiner")?, cluster.join_token("controller").await?);
    let taken = cluster.address(member).to_owned();
    let (ip, _) = spare.address.rsplit_once(':').context("an address has a port")?;
    // A new name each time, which no controller remembers.
    let name = format!("joiner{}", testkit::clock::monotonic_nanos());
    let own = cluster.point_name(&name, &format!("{ip}:7470"))?;
    for address in [&taken, ip, "0.0.0.0:7470", "127.0.0.1:7470", "nobody.test:7470", &own] {
        let joined = cluster.type_at(
            &spare,
            &format!("controller join --data DATA --advertise {address} --token {token} --name joiner --output json"),
        )?;
        if joined.status.success() {
            proof.demand(address == own, format!("a controller has joined at {address}"));
            cluster.point_name(&name, &taken)?;
            let id = serde_json::from_slice::<serde_json::Value>(&joined.stdout)?["id"].as_u64();
            return Ok(Held::Joined(id.context("join tells the id")?));
        }
        proof.demand(address != own, format!("refused joins have spent the token: {}", said(&joined)));
    }
    Ok(Held::Nothing)
}

pub async fn remove_joined(cluster: &mut Cluster, id: u64, proof: &mut Proof) -> Result<()> {
    let status = soon(async || cluster.status(cluster.leader().await?).await).await.context("nobody leads")?;
    let counts = status.controllers.iter().any(|it| it.id == id && it.role != "unreachable");
    proof.demand(!counts, format!("controller-{id} has never run, and another member answers for it"));
    alerted(cluster, &cluster.endpoints(), "controller-not-voting", &["leads to controller-"], proof).await;
    let spare = cluster.spare("joiner")?;
    let removed = cluster.type_at(&spare, &format!("quorum remove {id} --recovery-key KEY"))?;
    ensure!(removed.status.success(), "{}", said(&removed));
    Ok(())
}

pub async fn copy_controller(cluster: &mut Cluster, controller: usize, proof: &mut Proof) -> Result<Held> {
    proof.targets.insert(controller);
    let spare = cluster.spare("second-controller")?;
    cluster.kill(controller)?;
    Cluster::copy(cluster.data(controller), &spare.data)?;
    cluster.restart(controller)?;
    soon(async || cluster.status(controller).await).await;
    let mut copy = cluster.run_at(&spare, "controller")?;
    let ended = soon(async || copy.ended()).await;
    let is_told = fs::read_to_string(&copy.log)?.contains("this controller runs already");
    proof.demand(ended.is_some_and(|it| !it.success()) && is_told, "the copy runs beside its original");
    proof.evidence = ended.map_or_else(|| "the copy runs".into(), |it| format!("the copy has ended with {it}"));
    Ok(Held::Nothing)
}

/// Runs a host's identity and configuration on the spare machine, as a template would have them.
pub fn copy_host(cluster: &mut Cluster, agent: usize) -> Result<Held> {
    let (spare, original) = (cluster.spare("second-host")?, cluster.agent_address(agent).to_owned());
    fs::create_dir(&spare.data)?;
    let read = |name: &str| fs::read_to_string(cluster.agent_data(agent).join(name));
    for name in ["identity.pem", "member.json", "controllers.json", "agent.toml"] {
        fs::write(spare.data.join(name), read(name).context(name)?.replace(&original, &spare.address))?;
    }
    Ok(Held::CopiedHost { process: cluster.run_at(&spare, "agent")?, addresses: [original, spare.address] })
}

pub async fn end_copy(
    cluster: &Cluster,
    copy: Process,
    [original, second]: &[String; 2],
    proof: &mut Proof,
) -> Result<()> {
    let mut told = Proof::default();
    alerted(cluster, &cluster.endpoints(), "host-problem", &[original, second], &mut told).await;
    proof.demand(!fs::read_to_string(&copy.log)?.contains("in session with the leader"), "the copy has had a session");
    // Another fault may leave no leader to refuse it.
    if told.broken.is_empty() || cluster.all_vote(super::SOON / 15).await.is_ok() {
        proof.demand(told.broken.is_empty(), told.broken);
    } else {
        proof.doubt("the quorum was not whole");
    }
    proof.evidence = told.evidence;
    Ok(())
}
