//! Hosts.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::{Capacity, HypervisorKind, Keys, NodeId, NodeState, Timestamp, Uplink, Wiring};

/// A host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub id: NodeId,
    pub name: String,
    /// `host:port` of the agent's own gRPC server: images, consoles.
    pub address: String,
    /// The address that VXLAN tunnels end at.
    pub underlay: IpAddr,
    pub hypervisor: HypervisorKind,
    pub capacity: Capacity,
    /// Names of the bridges that operators have set up on the host, sorted.
    pub bridges: Vec<String>,
    pub state: NodeState,
    /// Takes no new machines because an operator said so.
    pub cordoned: bool,
    /// An operator wants all VMs moved to other nodes.
    pub draining: bool,
    /// An operator works on the host: it may be away, and its VMs wait for it.
    pub maintenance: bool,
    /// The agent has announced a shutdown or a reboot.
    pub shut_down: bool,
    /// The host's clock drifts by more than a lease allows for: it takes no VM that must not run twice.
    pub clock_drifts: bool,
    /// Rises with every change of what the host should do; the agent refuses an older assignment.
    pub generation: u64,
    /// Rises with every session of the agent: reports of an earlier one are refused.
    pub incarnation: u64,
    pub keys: Keys,
    pub joined_at: Timestamp,
    pub changed_at: Timestamp,
    pub summary: Option<NodeSummary>,
    /// True if the host has no external connectivity. Its VMs reach the outside through the gateways of their networks.
    pub no_uplink: bool,
    pub wiring: Wiring,
    /// The MTU of the host's tunnels, in bytes; 0 if unknown.
    pub mtu: u32,
    /// Labels by which VMs may select this host, sorted.
    pub labels: Vec<String>,
    /// The highest feature level that the agent knows; 0 before its first session.
    pub level: u32,
    pub uplink: Uplink,
    /// The first of the incarnations that have followed each other without a loss of the host; 0: only the present one.
    pub unbroken_since: u64,
    /// The last VMs whose moves to this host have failed, oldest first. An arrival or a new session empties it.
    pub failed_arrivals: Vec<(crate::VmId, Timestamp)>,
    /// Its cordon is that of a run in which it failed, and no operator's. It ends when a later update has proved the host.
    pub is_cordoned_by_failure: bool,
    /// What the host has shut down for; `None` below feature level 5.
    pub shutdown: Option<Shutdown>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Shutdown {
    /// Its VMs wait for it.
    Reboot,
    /// It is not expected back, or is overdue. Those of its VMs fail over that lose nothing by that.
    PowerOff,
}

impl Node {
    /// Returns the oldest incarnation that still gets leases. No VM was taken from the host unasked since it began (ADR 0015).
    pub fn first_leased(&self) -> u64 {
        if self.unbroken_since == 0 { self.incarnation } else { self.unbroken_since }
    }

    /// Returns whether the host routes the outbound traffic of its own VMs.
    pub fn has_uplink(&self) -> bool {
        !self.no_uplink && self.uplink != Uplink::Bypassed
    }

    /// Returns whether the host may be away without being lost: it gets nothing new, and its VMs wait for it.
    pub fn may_be_away(&self) -> bool {
        self.maintenance || (self.shut_down && !self.is_powered_off())
    }

    /// Returns whether the host has shut down and is not waited for.
    pub fn is_powered_off(&self) -> bool {
        self.state == NodeState::Lost && self.shutdown == Some(Shutdown::PowerOff)
    }
}

/// Summary of a host's status over a period, recorded once a period.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSummary {
    pub from: Timestamp,
    pub to: Timestamp,
    pub samples: u32,
    /// Mean of used CPU over the period, in thousandths of the host's CPUs.
    pub cpu_permille_mean: u32,
    pub cpu_permille_max: u32,
    pub memory_used_bytes_max: u64,
    pub disk_used_bytes_max: u64,
}
