//! Opens the driver of the host's networks.

use std::sync::Arc;

use anyhow::Result;
use tokio::task::JoinSet;

use super::{AgentConfig, HypervisorChoice};
use crate::{
    guard::deposit,
    membership::{DataDir, Membership},
    network::{CloudTag, Network, linux::LinuxNetwork, simulated::SimulatedNetwork},
};

/// Also returns the driver's tasks, which end when they are dropped.
pub(super) async fn open(
    config: &AgentConfig,
    dir: &DataDir,
    member: &Membership,
) -> Result<(Arc<dyn Network>, JoinSet<()>)> {
    let mut tasks = JoinSet::new();
    if let HypervisorChoice::Simulated { effects, .. } = &config.hypervisor {
        return Ok((Arc::new(SimulatedNetwork::logging(effects.clone(), member.name.clone())), tasks));
    }
    let mut network = LinuxNetwork::open(CloudTag::of(&member.cluster), config.underlay).await?;
    // This comes before the guard is replaced. Without nftables, the survey reports what the kernel lacks.
    if let Ok(socket) = network.share_fail_closed(deposit::fetch(&config.data)) {
        tasks.spawn(deposit::keep_storing(config.data.clone(), socket));
    }
    if dir.has_networks_of_format_0() {
        network.convert_format_0().await?;
        dir.set_networks_of_format_0(false)?;
    }
    Ok((Arc::new(network), tasks))
}
