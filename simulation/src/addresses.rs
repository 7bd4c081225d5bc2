//! Floating IPs and gateways: users' requests for them, and the rule that an address has one owner.
//!
//! A partitioned host keeps its claim to an address, but yields on the network to a claim with a higher epoch. So an address has
//! one owner as long as epochs order all claims, and the owner that the quorum chose has the highest epoch.

use std::{collections::BTreeMap, net::Ipv4Addr};

use model::{Command, FloatingIpCommand, GatewayCommand, NodeId, Placement, TenantId};

use crate::{cloud::Cloud, coverage};

/// Few addresses, so that each has many owners in turn.
pub const POOL: (Ipv4Addr, Ipv4Addr) = (Ipv4Addr::new(203, 0, 113, 1), Ipv4Addr::new(203, 0, 113, 4));

pub fn choose(cloud: &mut Cloud) -> Option<Command> {
    let (state, dice) = (&cloud.around.quorum.state, &mut cloud.around.dice);
    let vm = dice.pick(&state.vms().values().map(|row| row.id).collect::<Vec<_>>());
    let network = dice.pick(&state.networks().values().map(|row| row.id).collect::<Vec<_>>());
    let node = dice.pick(&state.nodes().values().map(|row| row.id).collect::<Vec<_>>());
    let floating_ip = dice.pick(&state.floating_ips().values().map(|row| row.id).collect::<Vec<_>>());
    let vm = vm.filter(|_| dice.permille(700));
    Some(match dice.below(12) {
        0..=2 => Command::FloatingIp(FloatingIpCommand::Create { tenant: TenantId(1), vm }),
        3..=6 => Command::FloatingIp(FloatingIpCommand::Set { floating_ip: floating_ip?, vm }),
        7 => Command::FloatingIp(FloatingIpCommand::Delete { floating_ip: floating_ip? }),
        8..=9 => Command::Gateway(GatewayCommand::SetAddress { network: network?, floating_ip }),
        _ => Command::Gateway(GatewayCommand::SetUplink { node: node?, uplink: dice.permille(600) }),
    })
}

fn claims(cloud: &Cloud) -> impl Iterator<Item = (Ipv4Addr, Placement)> {
    cloud.hosts.iter().flat_map(|(&node, host)| {
        host.claims.values().flatten().map(move |(&address, &epoch)| (address, Placement { node, epoch }))
    })
}

fn owners(cloud: &Cloud) -> BTreeMap<Ipv4Addr, Placement> {
    let state = &cloud.around.quorum.state;
    state.floating_ips().values().filter_map(|row| Some((row.ip, state.owner_of(row)?))).collect()
}

/// Checks that no two hosts claim an address at one epoch, and that each former owner would yield to the present one.
pub fn have_one_owner(cloud: &Cloud) -> Result<(), String> {
    let (owners, mut seen) = (owners(cloud), BTreeMap::<_, NodeId>::new());
    for (address, Placement { node, epoch }) in claims(cloud) {
        let rival = seen.insert((address, epoch), node);
        let owner = owners.get(&address).filter(|owner| owner.epoch <= epoch).map(|owner| owner.node);
        if let Some(other) = rival.into_iter().chain(owner).find(|other| *other != node) {
            return Err(format!("{node} answers for {address} at epoch {epoch}, and would not yield to {other}"));
        }
    }
    Ok(())
}

/// Checks that the quorum knows each host that answers for an address, so that no other tenant gets it meanwhile.
pub fn are_held(cloud: &Cloud) -> Result<(), String> {
    let state = &cloud.around.quorum.state;
    let is_free = |(address, claim): &(Ipv4Addr, Placement)| {
        state.floating_ips().values().all(|row| row.ip != *address)
            && state.held().all(|it| (it.0, it.1) != (*address, claim.node))
    };
    claims(cloud)
        .find(is_free)
        .map_or(Ok(()), |(address, claim)| Err(format!("{address} is free, and {} answers for it", claim.node)))
}

pub fn count(cloud: &mut Cloud) {
    let mut hosts = BTreeMap::new();
    if claims(cloud).any(|(address, claim)| hosts.insert(address, claim.node).is_some_and(|other| other != claim.node))
    {
        cloud.around.coverage.count(coverage::ADDRESS_YIELDED);
    }
}

/// Describes what has not converged yet: a gateway without a host, or hosts that do not answer for exactly their own addresses.
pub fn unsettled(cloud: &Cloud) -> Option<String> {
    let state = &cloud.around.quorum.state;
    let has_uplink = state.nodes().values().any(|node| !node.no_uplink);
    let is_wrong = |id: &_| state.gateways().contains(id) != (has_uplink && state.needs_gateway(*id));
    if let Some(network) = state.networks().values().map(|row| row.id).find(is_wrong) {
        return Some(format!("the gateway of {network} is {:?}", state.gateways().get(&network)));
    }
    let (mut claims, owners): (Vec<_>, Vec<_>) = (claims(cloud).collect(), owners(cloud).into_iter().collect());
    claims.sort_by_key(|(address, _)| *address);
    (claims != owners).then(|| format!("hosts claim {claims:?}, and the owners are {owners:?}"))
}
