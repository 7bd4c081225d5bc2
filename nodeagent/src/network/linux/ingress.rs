//! Inbound traffic of a network: floating IPs. The host that runs a machine answers for its floating IP.
//!
//! The host claims the address by ARP and routes its packets into the network's namespace. There they are translated to the
//! machine's own address, if its security groups admit them. Replies take the same path back. When the machine moves, its new
//! host announces the address, so that neighbours stop sending to the old host.

use std::{
    collections::BTreeSet,
    fmt::Write as _,
    fs,
    net::{IpAddr, Ipv4Addr},
};

use model::{
    Cidr, Rule, Sender, Traffic,
    routing::{DesiredFloatingIp, DesiredRouter},
};

use super::{
    super::Result,
    Names,
    claim::{self, Claims},
    conntrack::Connection,
    failed,
    firewall::{self, FIRST_CLIENT_PORT},
    netlink::{Listing, Netlink},
    nft::{holds, nft},
    segment::expect,
    switches::{self, Switches},
};

/// Conntrack mark for a connection from before the VM migrated here. The VM must have opened it, although a packet from outside was
/// seen first.
const BEGUN_INSIDE: u32 = 1;
/// Conntrack mark for a connection that a rule must have let in, although a packet of the VM was seen first. The connection ends
/// when that rule is removed.
pub const BEGUN_OUTSIDE: u32 = 2;

/// Rules for the namespace, by chain.
#[derive(Default)]
pub struct Rules {
    pub prerouting: String,
    /// Asked for every packet of a caller, so that a connection ends with the rule that let it in.
    pub forward: String,
    pub postrouting: String,
}

/// Returns the table that corrects the marks of connections to a moved VM's services. It outlasts the other rules, so that it still
/// knows a port when that port's rule is gone.
pub fn served(router: &DesiredRouter) -> String {
    if !router.floating.iter().any(|it| it.moved) {
        return "table ip served\ndelete table ip served\n".into();
    }
    let mut text = format!(
        "table ip served
flush table ip served
table ip served {{
  set ports {{ type ipv4_addr . inet_service; }}
  chain forward {{
    type filter hook forward priority filter - 1; policy accept
    ct mark {BEGUN_INSIDE} ip daddr . tcp dport @ports ct mark set 0
    ct state new tcp flags & (syn|ack) == ack ip saddr . tcp sport @ports ct mark set {BEGUN_OUTSIDE}
  }}
}}
"
    );
    for DesiredFloatingIp { ip, lets_in, .. } in router.floating.iter().filter(|it| it.moved) {
        for port in firewall::served_ports(lets_in) {
            let _ = writeln!(text, "add element ip served ports {{ {ip} . {port} }}");
        }
    }
    text
}

/// `outside` is the namespace's veth to the host, and `inside` is its veth to the network.
pub fn rules(router: &DesiredRouter, outside: &str, inside: &str) -> Rules {
    let Rules { mut prerouting, mut forward, mut postrouting } = Rules::default();
    if router.is_routed {
        // These rules come before all that accept, so that a connection ends with its route.
        let out = strangers(router, router.translated_here());
        let _ = writeln!(forward, "    oifname \"{outside}\" {out}drop");
        let hairpin = strangers(router, router.translated.iter());
        let _ = writeln!(forward, "    iifname != \"{outside}\" ct direction original ct status dnat {hairpin}drop");
    }
    if !router.floating.is_empty() {
        // Hairpin NAT: when a machine connects to a neighbour's floating IP, the reply must pass the gateway to be translated
        // back.
        let _ = writeln!(postrouting, "    iifname \"{inside}\" oifname \"{inside}\" ct status dnat masquerade");
        // Any caller can get this mark for a closed port, so it lets no caller open a connection.
        let _ = writeln!(forward, "    ct mark {BEGUN_INSIDE} ct direction original tcp flags & (syn|ack) == syn drop");
        let _ = writeln!(forward, "    ct mark {BEGUN_INSIDE} accept");
    }
    let under_way = "tcp flags & (syn|ack) == ack";
    for DesiredFloatingIp { address, ip, lets_in, moved } in &router.floating {
        for (rule, callers) in from_outside(lets_in) {
            let what = firewall::matched(&rule.traffic);
            let _ = writeln!(prerouting, "    ip daddr {address} ip saddr {callers} {what}dnat to {ip}");
            let _ = writeln!(forward, "    iifname \"{outside}\" ip daddr {ip} ip saddr {callers} {what}accept");
            // Neighbours that call the floating IP come by another device.
            let _ = writeln!(forward, "    ct status dnat ip daddr {ip} ip saddr {callers} {what}accept");
            if let Traffic::Tcp { first, last } = rule.traffic {
                let reply = format!("ip saddr {ip} ip daddr {callers} tcp sport {first}-{last}");
                let _ = writeln!(postrouting, "    {reply} {under_way} ct mark set {BEGUN_OUTSIDE}");
            }
        }
        if *moved {
            // What goes from a client's port to a service's was begun outside, whichever end speaks first.
            let begun_inside = format!("{under_way} ct mark set {BEGUN_INSIDE} dnat to {ip}");
            let _ = writeln!(prerouting, "    ip daddr {address} tcp dport >= {FIRST_CLIENT_PORT} {begun_inside}");
            let _ = writeln!(prerouting, "    ip daddr {address} tcp sport < {FIRST_CLIENT_PORT} {begun_inside}");
            let reply = format!("ip saddr {ip} tcp sport < {FIRST_CLIENT_PORT} tcp dport >= {FIRST_CLIENT_PORT}");
            let _ = writeln!(postrouting, "    {reply} {under_way} ct mark set {BEGUN_OUTSIDE}");
        }
        let _ = writeln!(postrouting, "    oifname \"{outside}\" ip saddr {ip} snat to {address}");
        // Hairpin NAT for two neighbours when one of them is on another host.
        let _ = writeln!(postrouting, "    iifname != \"{outside}\" ip daddr {ip} ct status dnat snat to {address}");
    }
    if let Some(address) = router.egress {
        let _ = writeln!(postrouting, "    oifname \"{outside}\" snat to {address}");
    }
    for (range, address) in router.translated_here() {
        let _ = writeln!(postrouting, "    oifname \"{outside}\" ip saddr {range} snat to {address}");
    }
    Rules { prerouting, forward, postrouting }
}

/// Iterates over the rules that hold at a floating IP, each with the range of its callers.
fn from_outside(rules: &[Rule]) -> impl Iterator<Item = (&Rule, String)> {
    rules.iter().filter_map(|rule| match rule.from {
        Sender::Anyone => Some((rule, "0.0.0.0/0".into())),
        Sender::Range { first, prefix } => Some((rule, format!("{first}/{prefix}"))),
        // A group's VMs reach this VM without the floating IP.
        Sender::Group(_) | Sender::Range6 { .. } => None,
    })
}

/// Returns the host's rules for what it routes into the namespace. They drop what that would drop, before the host tracks it.
pub fn on_host(router: &DesiredRouter) -> Vec<String> {
    let mut rules = vec!["ct state != new accept".to_owned()];
    for DesiredFloatingIp { address, lets_in, moved, .. } in &router.floating {
        for (rule, callers) in from_outside(lets_in) {
            // A guest of this host gets the host's address only later.
            let callers = [&callers[..]].into_iter().chain((rule.from != Sender::Anyone).then_some("169.254.0.0/16"));
            let what = firewall::matched(&rule.traffic);
            rules.extend(callers.map(|callers| format!("ip daddr {address} ip saddr {callers} {what}accept")));
        }
        rules.extend(moved.then(|| format!("ip daddr {address} tcp flags & (syn|ack) == ack accept")));
    }
    rules.push("drop".into());
    rules
}

/// Returns the match for senders that neither have a floating IP here nor are in one of these subnets.
fn strangers<'a>(router: &DesiredRouter, subnets: impl Iterator<Item = &'a (Cidr, Ipv4Addr)>) -> String {
    let floating = router.floating.iter().map(|it| it.ip.to_string());
    let known: Vec<String> = floating.chain(subnets.map(|(range, _)| range.to_string())).collect();
    if known.is_empty() { String::new() } else { format!("ip saddr != {{ {} }} ", known.join(", ")) }
}

/// Returns whether a connection is translated in a way that the rules no longer have. `own`: the router's own addresses.
pub fn is_stale(router: &DesiredRouter, own: &[IpAddr], connection: &Connection) -> bool {
    let Connection { caller, called, seen_as, led_to, is_udp } = *connection;
    let target = |address| router.floating.iter().find(|it| it.address == address).map(|it| it.ip);
    let is_led_right = match target(called) {
        // A call that left this host before the address came here would go on leaving it.
        Some(ip) => led_to == ip || (led_to == called && !router.claims.contains_key(&called)),
        None => led_to == called,
    };
    let is_seen_right = [Some(caller), Some(called), router.egress].contains(&Some(seen_as))
        || own.contains(&seen_as.into())
        || router.translated_here().any(|(range, address)| *address == seen_as && range.contains(caller))
        || target(seen_as) == Some(caller);
    // A steady UDP flow would keep its former address for ever. A TCP connection would not survive the change.
    let own_address = router.floating.iter().find(|it| it.ip == caller).map(|it| it.address);
    let lacks_address = is_udp && led_to == called && seen_as != caller && own_address.is_some_and(|it| it != seen_as);
    !(is_led_right && is_seen_right) || lacks_address
}

/// By default the kernel delays a proxy ARP reply by up to 0.8 s.
fn answer_at_once(uplinks: &[String]) -> Switches {
    uplinks.iter().map(|device| (format!("ipv4/neigh/{device}/proxy_delay"), "0")).collect()
}

/// Reads back what [`lead_in`] sets. The kernel deletes the ARP entries of a device that goes down.
pub async fn is_led_in(
    netlink: &Netlink,
    names: &Names,
    claims: &Claims,
    Listing { links, reached, .. }: &Listing,
    uplinks: &[String],
) -> Result<bool> {
    if claims.is_empty() {
        return Ok(true);
    }
    let led = reached.led_to(expect(links, &names.egress)?.index);
    if !(led.iter().eq(claims.keys())
        && switches::are_set(&answer_at_once(uplinks))
        && holds(&claim::defence(names, claims))?)
    {
        return Ok(false);
    }
    let answered = netlink.answered().await?;
    let mut doors = links.iter().filter(|link| uplinks.contains(&link.name));
    Ok(doors.all(|door| claims.keys().all(|address| answered.contains(&(door.index, *address)))))
}

/// Routes exactly the claimed addresses through the device `index` to the next hop `by`, and answers ARP for them on the `uplinks`.
pub async fn lead_in(
    netlink: &Netlink,
    names: &Names,
    claims: &Claims,
    (index, by): (u32, Ipv4Addr),
    uplinks: &[String],
) -> Result<()> {
    let wanted: BTreeSet<Ipv4Addr> = claims.keys().copied().collect();
    let led = netlink.reached().await?.led_to(index);
    // The file has a line for each claim that was announced.
    let (file, line) = (names.directory.join("claims"), |address, epoch| format!(" {address} {epoch}\n"));
    let announced = fs::read_to_string(&file).unwrap_or_default();
    if wanted.is_empty() && led.is_empty() && announced.is_empty() {
        return Ok(());
    }
    let links = netlink.links().await?;
    let doors: Vec<u32> = links.iter().filter(|link| uplinks.contains(&link.name)).map(|link| link.index).collect();
    for address in led.difference(&wanted) {
        for door in &doors {
            netlink.answer_for(*door, *address, false).await?;
        }
        netlink.lead_to(index, *address, by, false).await?;
    }
    switches::set(&answer_at_once(uplinks))?;
    nft(claim::defence(names, claims)).await?;
    for address in &wanted {
        netlink.lead_to(index, *address, by, true).await?;
        for door in &doors {
            netlink.answer_for(*door, *address, true).await?;
        }
    }
    let mut new = claims.clone();
    new.retain(|address, epoch| !led.contains(address) || !announced.contains(&line(*address, *epoch)));
    let lines: String = claims.iter().map(|(address, epoch)| line(*address, *epoch)).collect();
    fs::create_dir_all(&names.directory)
        .and_then(|()| fs::write(&file, lines))
        .map_err(failed("remember floating IPs"))?;
    let is_held = move |address, epoch| fs::read_to_string(&file).is_ok_and(|now| now.contains(&line(address, epoch)));
    claim::announce(names.cloud, new, uplinks.to_vec(), is_held);
    Ok(())
}
