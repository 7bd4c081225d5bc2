//! Commands that any cloud begins with.

use model::{
    BalancerCommand, BalancerId, Cidr, CloudCommand, Command, Digest, FloatingIpCommand, FloatingIpId, ImageCommand,
    ImageFormat, ImageId, Listener, Load, NetworkCommand, NetworkId, NodeId, Outside, Rule, Scaling,
    SecurityGroupCommand, SecurityGroupId, Sender, TenantId, Traffic, VmCommand, VmId,
};

const GIB: u64 = 1 << 30;

pub fn found() -> Command {
    Command::Cloud(CloudCommand::Found {
        cluster: "cloud".into(),
        controller: "one".into(),
        address: "192.0.2.1:7470".into(),
        operator: "root".into(),
        token: Digest([9; 32]),
    })
}

pub fn create_network(tenant: TenantId, name: &str, range: Cidr) -> Command {
    Command::Network(NetworkCommand::Create { tenant, name: name.into(), range, outside: Outside::Nat, range6: None })
}

pub fn import(tenant: TenantId, name: &str, size_bytes: u64, digest: u8, replicas: Vec<NodeId>) -> Command {
    let (format, digest) = (ImageFormat::Qcow2, Digest([digest; 32]));
    let (name, virtual_bytes) = (name.into(), 3 * GIB);
    Command::Image(ImageCommand::Import {
        tenant,
        name,
        format,
        size_bytes,
        virtual_bytes,
        digest,
        replicas,
        needs: Default::default(),
        parts: Default::default(),
    })
}

/// Returns a tenant's command for security groups.
pub fn security_group(which: usize, tenant: TenantId, name: String, group: SecurityGroupId, vm: VmId) -> Command {
    let rule = Rule { traffic: Traffic::Icmp, from: Sender::Group(group) };
    match which {
        0 => Command::SecurityGroup(SecurityGroupCommand::Create { tenant, name, rules: vec![] }),
        1 => Command::SecurityGroup(SecurityGroupCommand::Change { group, add: vec![rule], remove: vec![] }),
        2 => Command::SecurityGroup(SecurityGroupCommand::Change { group, add: vec![], remove: vec![rule] }),
        3 => Command::Vm(VmCommand::SetGroups { vm, groups: vec![group] }),
        _ => Command::SecurityGroup(SecurityGroupCommand::Delete { group }),
    }
}

fn scaling() -> Scaling {
    let (image, flavor, user_data) = (ImageId(1), "tiny".into(), String::new());
    Scaling {
        options: None,
        min: 1,
        max: 3,
        target: Load::CpuPercent(50),
        image,
        flavor,
        ssh_keys: vec![],
        user_data,
        groups: vec![],
    }
}

/// Returns a command for load balancers.
pub fn balancer(which: usize, tenant: TenantId, name: String, balancer: BalancerId, vm: VmId) -> Command {
    let (listener, pair) = (Listener { drain_millis: 1000, ..Listener::default() }, vm.0.is_multiple_of(2));
    Command::Balancer(match which {
        0 => BalancerCommand::SetImage { image: ImageId(1) },
        1 => {
            let (network, flavor) = (NetworkId(1), "tiny".into());
            BalancerCommand::Create { tenant, name, network, flavor, listener, pair }
        }
        2 => BalancerCommand::Set { balancer, listener },
        3 | 4 => BalancerCommand::Join { balancer, vms: vec![vm], weight: 1 },
        5 => BalancerCommand::Leave { balancer, vms: vec![vm], now: false, failed: false },
        6 => BalancerCommand::Leave { balancer, vms: vec![vm], now: true, failed: true },
        7 => BalancerCommand::Grow { balancer, present: 1, by: 1 },
        8 => BalancerCommand::SetScaling { balancer, scaling: Some(scaling()) },
        _ => BalancerCommand::Delete { balancer },
    })
}

/// Returns a tenant's command for floating IPs.
pub fn floating_ip(which: usize, tenant: TenantId, floating_ip: FloatingIpId, vm: Option<VmId>) -> Command {
    match which {
        0 => Command::FloatingIp(FloatingIpCommand::Create { tenant, vm }),
        1 => Command::FloatingIp(FloatingIpCommand::Set { floating_ip, vm }),
        _ => Command::FloatingIp(FloatingIpCommand::Delete { floating_ip }),
    }
}

/// Gives some machines a data disk and an affinity group.
pub fn extras(which: u8) -> model::MachineSpec {
    let disks = vec![model::DataDisk { name: "db".into(), bytes: GIB }];
    if which == 1 {
        model::MachineSpec { disks, affinity_group: "near".into(), ..Default::default() }
    } else {
        model::MachineSpec { peripherals: which == 0, ..Default::default() }
    }
}
