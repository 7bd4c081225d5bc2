//! The start page: what needs attention, and resource usage. It works without a majority of the controllers.

use api::{error::ApiError, proto, size_text};
use maud::{Markup, html};

use super::{
    Page, Visit,
    widget::{count, share},
};

pub(super) async fn page(visit: &Visit<'_>) -> Result<Page, ApiError> {
    // Both calls run concurrently, because each waits for any unresponsive controller.
    let (found, leader) = tokio::join!(visit.read("ListAlerts", visit.listing()), leader(visit));
    let found: proto::ListAlertsReply = found?;
    let shown = || visit.tenants.iter().filter(|row| visit.tenant().is_none_or(|name| name == row.name));
    let card = |title: &str, of: fn(proto::Quota) -> u64, text| {
        let used = shown().filter_map(|row| row.used).map(of).fold(0, u64::saturating_add);
        let limit = shown().filter_map(|row| row.quota).map(of).reduce(u64::saturating_add);
        html! { div { dt { (title) } dd { (share(title, used, limit.unwrap_or(u64::MAX), text)) } } }
    };
    let body = html! {
        dl.cards {
            (card("Machines", |quota| quota.vms, count))
            (card("vCPUs", |quota| quota.vcpus, count))
            (card("Memory", |quota| quota.memory_bytes, size_text))
            (card("Disk", |quota| quota.disk_bytes, size_text))
            @if let Some(leader) = leader { div { dt { "Leader" } dd { a href=(visit.link("/quorum")) { (leader) } } } }
        }
        @if visit.tenants.is_empty() {
            p { "Machines belong to tenants, and there is none yet. " a href="/tenants" { "Create a tenant" } "." }
        } @else if visit.may_change() {
            p { a.button.primary href=(visit.link("/vms/new")) { "New machine" } }
        }
        h2 { "Needs attention" }
        @if found.alerts.is_empty() { p.none { "Nothing needs attention." } }
        @for found in &found.alerts { (alert(visit, found)) }
        @if found.more > 0 { p { "And " (found.more) " more." } }
    };
    Ok(Page::new("Overview", body).watching("node tenant controller").command("alert list"))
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
    let place = alert.id.split_once('-').map_or_else(|| "/quorum".into(), |(noun, _)| format!("/{noun}s/{}", alert.id));
    html! { .notice.bad { p { a href=(visit.link(&place)) { (alert.what) } } p { (alert.remedy) } } }
}
