//! The start page: what needs attention, the hosts' capacity, and a tenant's quota. It works without a majority of the controllers.

use api::{error::ApiError, proto, size_text};
use maud::{Markup, html};

use super::{
    Page, Visit,
    widget::{count, health, share},
};

/// Limits the hosts that are added up: the size of the largest cloud that is supported.
const MOST_HOSTS: usize = 10_000;

pub(super) async fn page(visit: &Visit<'_>) -> Result<Page, ApiError> {
    // The calls run concurrently, because each waits for any unresponsive controller.
    let (found, leader, hosts) = tokio::join!(visit.read("ListAlerts", visit.listing()), leader(visit), hosts(visit));
    let found: proto::ListAlertsReply = found?;
    let body = html! {
        h2 { "Needs attention" }
        @if found.alerts.is_empty() { p.none { "Nothing needs attention." } }
        @for found in &found.alerts { (alert(visit, found)) }
        @if found.more > 0 { p { "And " (found.more) " more." } }
        @if let Some(hosts) = hosts? { (capacity(&hosts, leader.as_deref(), |place| visit.link(place))) }
        @if let Some(tenant) = visit.tenants.iter().find(|row| visit.tenant() == Some(&row.name)) { (quota(tenant)) }
        @if visit.tenants.is_empty() {
            p { "Machines belong to tenants, and there is none yet. " a href="/tenants" { "Create a tenant" } "." }
        } @else if visit.may_change() {
            p { a.button.primary href=(visit.link("/vms/new")) { "New machine" } }
        }
    };
    Ok(Page::new("Overview", body).watching("node tenant controller").command("alert list"))
}

/// Draws what the hosts have, and how much of it is promised. A lost host gives nothing.
fn capacity(hosts: &[proto::Node], leader: Option<&str>, link: impl Fn(&str) -> String) -> Markup {
    let there = || hosts.iter().filter(|node| node.state != "lost" && node.state != "joined");
    let card = |title: &str, of: fn(&proto::Node) -> [u64; 3], text: fn(u64) -> String| {
        let [promised, most, has] = [0, 1, 2].map(|at| there().map(|node| of(node)[at]).fold(0, u64::saturating_add));
        html! { div { dt { (title) " promised" } dd {
            (share(title, promised, has, text))
            @if most != has { span.faint { (text(most)) " may be promised" } }
        } } }
    };
    let machines: u64 = there().map(|node| node.vms).sum();
    html! {
        h2 { "Capacity of the hosts" }
        dl.cards {
            div { dt { "Hosts" } dd {
                a href=(link("/nodes")) { (there().count()) @if there().count() < hosts.len() { " of " (hosts.len()) } }
                span.faint { "with " (machines) @if machines == 1 { " machine" } @else { " machines" } }
            } }
            (card("vCPUs", |node| [node.reserved_vcpus, node.promisable_vcpus, node.vcpus], count))
            (card("Memory", |node| [node.reserved_memory_bytes, node.promisable_memory_bytes, node.memory_bytes], size_text))
            (card("Disk", |node| [node.reserved_disk_bytes, node.promisable_disk_bytes, node.disk_bytes], size_text))
            @if let Some(leader) = leader { div { dt { "Leader" } dd { a href=(link("/quorum")) { (leader) } } } }
        }
    }
}

fn quota(tenant: &proto::Tenant) -> Markup {
    let card = |title: &str, of: fn(proto::Quota) -> u64, text| {
        let (used, limit) = (tenant.used.map_or(0, of), tenant.quota.map_or(u64::MAX, of));
        html! { div { dt { (title) } dd { (share(title, used, limit, text)) } } }
    };
    html! {
        h2 { "Use of " (tenant.name) "'s quota" }
        @if tenant.health.as_ref().is_some_and(|health| health.state != "ok") { p { (health(&tenant.health)) } }
        dl.cards {
            (card("Machines", |quota| quota.vms, count))
            (card("vCPUs", |quota| quota.vcpus, count))
            (card("Memory", |quota| quota.memory_bytes, size_text))
            (card("Disk", |quota| quota.disk_bytes, size_text))
        }
    }
}

/// Returns the hosts, if the user may see them.
async fn hosts(visit: &Visit<'_>) -> Result<Option<Vec<proto::Node>>, ApiError> {
    if !visit.sees_all() {
        return Ok(None);
    }
    let consistency = Some(proto::Consistency { stale: true });
    let ask =
        |after, limit: u32| proto::ListRequest { after, limit: limit.min(1000), consistency, ..Default::default() };
    let split = |page: proto::ListNodesReply| (page.nodes, page.next);
    Ok(Some(visit.rows("ListNodes", MOST_HOSTS, ask, split).await?.0))
}

/// Returns the leader's name, if the user may see the quorum.
async fn leader(visit: &Visit<'_>) -> Option<String> {
    if !visit.sees_all() {
        return None;
    }
    let quorum: proto::QuorumStatusReply = visit.read("QuorumStatus", proto::QuorumStatusRequest {}).await.ok()?;
    Some(quorum.controllers.into_iter().find(|row| row.role == "leader").map_or_else(|| "none".into(), |row| row.name))
}

fn alert(visit: &Visit, alert: &proto::Alert) -> Markup {
    let id = &alert.id;
    let place = match id.split_once('-').map(|(prefix, _)| prefix) {
        Some("vm") => format!("/vms/{id}"),
        Some("node") => format!("/nodes/{id}"),
        Some("vol") => format!("/volumes/{id}"),
        Some("pool") => format!("/storage-pools/{id}"),
        Some("lb") => format!("/load-balancers/{id}"),
        Some("net") => "/networks".into(),
        Some("img") if alert.kind.starts_with("backup") => "/backups".into(),
        Some("img") => "/images".into(),
        _ => "/quorum".into(),
    };
    html! { .notice.bad { p { a href=(visit.link(&place)) { (alert.what) } } p { (alert.remedy) } } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacity_is_that_of_the_hosts_that_are_there_and_a_quota_is_called_one() {
        let host = |state: &str| proto::Node {
            state: state.into(),
            memory_bytes: 22 << 30,
            promisable_memory_bytes: 22 << 30,
            reserved_memory_bytes: 128 << 20,
            vcpus: 2,
            promisable_vcpus: 8,
            ..Default::default()
        };
        let drawn = capacity(&["up", "up", "up", "lost"].map(host), None, str::to_owned).0;
        for part in ["384 MiB", " of 66 GiB", "3 of 4", " of 6<", "24 may be promised"] {
            assert!(drawn.contains(part), "'{part}' is not in {drawn}");
        }
        let limits = Some(proto::Quota { memory_bytes: 1 << 40, ..Default::default() });
        let drawn = quota(&proto::Tenant { name: "acme".into(), quota: limits, ..Default::default() }).0;
        assert!(drawn.contains("quota") && drawn.contains(" of 1 TiB"), "{drawn}");
    }
}
