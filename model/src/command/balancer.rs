//! Commands for load balancers.

use serde::{Deserialize, Serialize};

use crate::{BalancerId, ImageId, Listener, NetworkId, Scaling, TenantId, VmId};

/// Load balancers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BalancerCommand {
    /// Create a load balancer, and the VM that directs its connections.
    Create {
        tenant: TenantId,
        name: String,
        network: NetworkId,
        /// Size of the director.
        flavor: String,
        listener: Listener,
        /// Two directors, on different nodes.
        pair: bool,
    },
    Set {
        balancer: BalancerId,
        listener: Listener,
    },
    /// Make the VMs servers, or give them another weight.
    Join {
        balancer: BalancerId,
        vms: Vec<VmId>,
        weight: u16,
    },
    /// Send the servers no more connections. `now`: open ones end at once.
    Leave {
        balancer: BalancerId,
        vms: Vec<VmId>,
        now: bool,
        /// They never passed their check.
        failed: bool,
    },
    /// End a server's time to finish its connections.
    Release {
        balancer: BalancerId,
        vm: VmId,
    },
    /// Have servers created and deleted by their load, or no more.
    SetScaling {
        balancer: BalancerId,
        scaling: Option<Scaling>,
    },
    /// Create servers. Refused unless there are `present` ones: two that ask for the same then get it once.
    Grow {
        balancer: BalancerId,
        present: u16,
        by: u16,
    },
    /// Delete the load balancer with its director and the servers that it created. The others stay.
    Delete {
        balancer: BalancerId,
    },
    /// Set the image that directors are made from.
    SetImage {
        image: ImageId,
    },
}
