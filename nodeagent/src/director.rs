//! Formats a load balancer's desired state as the text that its director reads (`director/src/wish.rs`).

use std::{collections::BTreeSet, net::Ipv4Addr};

use model::{Check, Forwarding, assignment::DirectorWish};

/// Formats the director's desired state, one fact per line. `own` is the director's address.
pub fn configuration(own: Ipv4Addr, wish: &DirectorWish) -> String {
    let it = &wish.listener;
    let method = if it.forwarding == Forwarding::Nat { "NAT" } else { "DR" };
    let mut lines = vec![format!("address {} {own}", wish.vip), format!("method {method}")];
    lines.extend(wish.peer.map(|peer| format!("peer {peer}")));
    lines.extend(it.ports.iter().map(|(port, to)| format!("port {port} {to}")));
    lines.push(format!("check {} {} {} {}", it.check_interval_millis, it.check_timeout_millis, it.rise, it.fall));
    let checked: BTreeSet<u16> = it.ports.values().map(|port| it.check_port.unwrap_or(*port)).collect();
    lines.extend(checked.iter().map(|port| format!("check-port {port}")));
    if let Check::Http(path) = &it.check {
        lines.push(format!("check-path {path}"));
    }
    lines.push(format!("min-healthy {}", it.min_healthy));
    lines.extend(wish.servers.iter().map(|(ip, weight)| format!("server {ip} {weight}")));
    lines.join("\n") + "\nend\n"
}

#[cfg(test)]
mod tests {
    use model::Listener;

    use super::*;

    #[test]
    fn the_wish_is_what_the_director_is_tested_with() {
        let ip = |last| Ipv4Addr::new(10, 0, 0, last);
        let listener =
            Listener { ports: [(80, 8080)].into(), check: Check::Http("/health".into()), ..Listener::default() };
        let wish = DirectorWish { vip: ip(9), peer: Some(ip(7)), listener, servers: [(ip(2), 3), (ip(4), 0)].into() };
        assert_eq!(configuration(ip(8), &wish), include_str!("../../director/testdata/wish.txt"));
    }
}
