//! Commands for networks, floating IPs and security groups.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::{Cidr, FloatingIpId, NetworkId, Outside, Range6, Rule, SecurityGroupId, TenantId, VmId};

/// Commands that change networks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkCommand {
    Create {
        tenant: TenantId,
        name: String,
        range: Cidr,
        outside: Outside,
        range6: Option<Range6>,
    },
    /// Delete a network. Refused while a VM is in it.
    Delete {
        network: NetworkId,
    },
}

/// Floating IPs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FloatingIpCommand {
    /// Reserve an external address, for a VM or for later use.
    Create {
        tenant: TenantId,
        vm: Option<VmId>,
    },
    /// Point the floating IP at this VM, or at none.
    Set {
        floating_ip: FloatingIpId,
        vm: Option<VmId>,
    },
    Delete {
        floating_ip: FloatingIpId,
    },
    /// Set the pool of external addresses that floating IPs are allocated from. Each range is `(first, last)`.
    SetPool {
        ranges: Vec<(Ipv4Addr, Ipv4Addr)>,
    },
}

/// Security groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecurityGroupCommand {
    Create {
        tenant: TenantId,
        name: String,
        rules: Vec<Rule>,
    },
    /// Change a group's rules. Removals are applied before additions.
    Change {
        group: SecurityGroupId,
        add: Vec<Rule>,
        remove: Vec<Rule>,
    },
    /// Delete a group. Refused while a VM or another group's rule refers to it.
    Delete {
        group: SecurityGroupId,
    },
}
