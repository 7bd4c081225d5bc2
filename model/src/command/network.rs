//! Commands for networks, floating IPs and security groups.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::{Cidr, FloatingIpId, NetworkId, Outside, Range6, Rule, SecurityGroupId, TenantId, VmId};

/// Networks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkCommand {
    Create {
        tenant: TenantId,
        name: String,
        range: Cidr,
        outside: Outside,
        range6: Option<Range6>,
    },
    /// Refused while a machine is in it.
    Delete {
        network: NetworkId,
    },
}

/// Floating IPs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FloatingIpCommand {
    /// Reserve an address of the outside, for a VM or for later.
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
    /// Set the ranges of outside addresses that floating IPs are given from, each by its first and last address.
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
    /// Remove these rules, then add those.
    Change {
        group: SecurityGroupId,
        add: Vec<Rule>,
        remove: Vec<Rule>,
    },
    /// Refused while a machine or another group's rule names it.
    Delete {
        group: SecurityGroupId,
    },
}
