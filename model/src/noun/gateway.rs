//! Hosts that lead traffic out for VMs on other hosts: gateways, and hosts that linger after a live migration (ADR 0058).

use serde::{Deserialize, Serialize};

use crate::{FloatingIpId, NetworkId, NodeId, Timestamp, VmId};

/// A host that still translates the connections that a VM began before it moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lingering {
    pub network: NetworkId,
    pub until: Timestamp,
}

/// Gateways.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GatewayCommand {
    /// Set the floating IP that the network's outbound traffic uses. With `None` it uses the addresses of hosts again.
    SetAddress { network: NetworkId, floating_ip: Option<FloatingIpId> },
    /// Record whether a host reaches the outside.
    SetUplink { node: NodeId, uplink: bool },
    /// Place the network's gateway on this host, or on none.
    Place { network: NetworkId, node: Option<NodeId> },
    /// Stop a host's lingering for a VM, after its time has expired.
    EndLingering { vm: VmId, node: NodeId },
}
