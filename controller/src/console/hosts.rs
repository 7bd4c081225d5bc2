//! Pages for operators: hosts, the quorum, and settings.

use api::{error::ApiError, proto, size_text};
use maud::{Markup, html};

use super::{
    Page, Visit,
    form::{self, Form},
    pools,
    visit::ROWS,
    widget::{count, facts, pager, remedy, share, status, status_with, table},
};

/// Limits how many draining nodes the node list shows machines for, and how many machines it shows for each.
const MOST_DRAINS: usize = 3;
const MOST_LEFT: usize = 10;
const UNCORDON: &str = "CordonNode?cordoned=false";

pub(super) async fn list(visit: &Visit<'_>) -> Result<Page, ApiError> {
    let (nodes, next) = visit.list("ListNodes", ROWS, |page: proto::ListNodesReply| (page.nodes, page.next)).await?;
    let rows = html! { @for node in &nodes {
        tr id=(node.id) {
            td { a href=(visit.link(&format!("/nodes/{}", node.id))) { (node.name) } }
            td { (state(node)) }
            td.number { (node.vms) }
            td.number { @if node.state == "up" { (node.cpu_permille / 10) " %" } }
            td { (share("vCPUs", node.reserved_vcpus, node.promisable_vcpus, count)) }
            td { (share("Memory", node.reserved_memory_bytes, node.promisable_memory_bytes, size_text)) }
            td { (share("Disk", node.reserved_disk_bytes, node.promisable_disk_bytes, size_text)) }
            @if visit.is_operator() { td { .row {
                @if !node.draining { (button(node, "Drain", "DrainNode?")) }
                @if node.cordoned { (button(node, "Uncordon", UNCORDON)) }
            } } }
        }
    } };
    let mut drains: Vec<proto::DrainStatus> = Vec::new();
    for node in nodes.iter().filter(|node| node.draining && node.vms + node.volumes > 0).take(MOST_DRAINS) {
        drains.push(visit.read("GetDrain", visit.named(&node.id)).await?);
    }
    let titles =
        ["Name", "State", ">Machines", ">CPU load", "vCPUs promised", "Memory promised", "Disk promised", "Actions"];
    let body = html! {
        (table("nodes", &titles[..7 + usize::from(visit.is_operator())], rows))
        (pager(visit, &next))
        @for drain in &drains { @if let Some(node) = &drain.node {
            h2 { "Left on " (node.name) }
            (machines(node, &drain.left, MOST_LEFT))
        } }
    };
    Ok(Page::new("Nodes", body).watching("node").command("node list"))
}

fn button(node: &proto::Node, label: &str, action: &str) -> Markup {
    form::button(label, &node.name, &format!("{action}&name={}", node.id))
}

/// Draws the first machines and local volumes of a node; while it is drained, each with the reason why it is still there.
fn machines(node: &proto::Node, left: &[proto::Left], most: usize) -> Markup {
    let rows = html! { @for row in left.iter().take(most) {
        @let (section, kind) = if row.id.starts_with("vol-") { ("volumes", "volume of ") } else { ("vms", "") };
        tr id=(row.id) {
            td { a href={ "/" (section) "/" (row.id) } { (row.name) } small { (kind) (row.tenant) } }
            td { @if node.state == "silent" { (status("unknown")) } @else { (status(&row.status)) } @if node.draining { small { (row.why) } } }
        }
    } };
    html! {
        (table(&format!("machines on {}", node.name), &["Name", "Status"], rows))
        @if left.len() > most { p.row {
            a href={ "/vms?node=" (node.name) } { "All " (node.vms) " machines" }
            @if node.volumes > 0 { a href={ "/volumes?node=" (node.name) } { "All " (node.volumes) " volumes" } }
        } }
    }
}

fn state(node: &proto::Node) -> Markup {
    let marks = [(node.cordoned, "cordoned"), (node.draining, "draining")];
    let marks: Vec<_> = marks.into_iter().filter_map(|(is, word)| is.then_some(word)).collect();
    html! { (status_with(&node.state, node.health.as_ref())) small { (marks.join(", ")) } }
}

pub(super) async fn show(visit: &Visit<'_>, name: &str) -> Result<Page, ApiError> {
    let drain: proto::DrainStatus = visit.read("GetDrain", visit.named(name)).await?;
    let node = drain.node.unwrap_or_default();
    let button = |label, action| button(&node, label, action);
    let is_up = node.state == "up";
    let used =
        |used, of| if is_up { format!("{} of {} in use", size_text(used), size_text(of)) } else { size_text(of) };
    let body = html! {
        p { (state(&node)) }
        @if node.problems.is_empty() { (remedy(node.health.as_ref())) }
        @for problem in &node.problems { p.notice { (problem.what) " " small { (problem.remedy) } } }
        @if visit.is_operator() {
            .row {
                @if !node.draining { (button("Drain", "DrainNode?")) }
                @if node.cordoned { (button("Uncordon", UNCORDON)) } @else { (button("Cordon", "CordonNode?cordoned=true")) }
                @if node.maintenance { (button("End maintenance", "MaintainNode?maintenance=false")) }
                @else { (button("Begin maintenance", "MaintainNode?maintenance=true")) }
            }
            p.faint { "A cordoned node gets no new machines. Draining also moves its machines and volumes away. In maintenance it may be off." }
        }
        (facts(&[
            ("Address", node.address.clone()),
            ("Hypervisor", node.hypervisor.clone()),
            ("CPUs", if is_up { format!("{}, {} % in use", node.vcpus, node.cpu_permille / 10) } else { count(node.vcpus) }),
            ("Memory", used(node.memory_used_bytes, node.memory_bytes)),
            ("Disk", used(node.disk_used_bytes, node.disk_bytes)),
            ("Watchdog", if node.watchdog { "yes" } else { "no" }.into()),
            ("Bridges", node.bridges.join(", ")),
            ("Memory kept back", if node.kept_memory_bytes == 0 { String::new() } else { size_text(node.kept_memory_bytes) }),
            ("Unconfined guests", if node.unconfined_guests == 0 { String::new() } else { node.unconfined_guests.to_string() }),
            ("Newest common hardware", format!("{} {}", node.default_cpu_model, node.default_machine_type).trim().into()),
            ("CPU models", node.cpu_models.join(", ")),
            ("Machine types", node.machine_types.join(", ")),
        ]))
        @if !node.storage_pools.is_empty() {
            h2 { "Storage pools" }
            (pools::access("Storage pool", &node.storage_pools, |row| (format!("/storage-pools/{}", row.storage_pool), row.storage_pool.clone())))
        }
        h2 { "Machines " @if node.volumes > 0 { "and volumes " } "on it" }
        (machines(&node, &drain.left, ROWS))
    };
    Ok(Page::new(&node.name, body).watching(&node.id).command(&format!("node show {}", node.name)))
}

pub(super) async fn quorum(visit: &Visit<'_>) -> Result<Page, ApiError> {
    let quorum: proto::QuorumStatusReply = visit.read("QuorumStatus", proto::QuorumStatusRequest {}).await?;
    let recovery: proto::RecoveryStatus = visit.read("GetRecovery", proto::RecoveryRequest { stale: true }).await?;
    let rows = html! { @for row in &quorum.controllers {
        tr {
            td { (row.name) small { "controller-" (row.id) } }
            td { (status_with(&row.role, row.health.as_ref())) }
            td { (row.address) }
            td.number { (row.applied_index) }
            td { (row.version) }
        }
    } };
    let (label, paused) = if recovery.automatic == "active" {
        ("Pause automatic recovery", true)
    } else {
        ("Resume automatic recovery", false)
    };
    let body = html! {
        (table("controllers", &["Name", "Role", "Address", ">Applied", "Version"], rows))
        (facts(&[
            ("Cloud", quorum.cluster.clone()),
            ("Answered by", format!("controller-{}", quorum.answered_by)),
            ("Term", count(quorum.term)),
            ("States", if quorum.hashes_agree { "agree" } else { "differ" }.into()),
            ("Automatic recovery", recovery.automatic.clone()),
        ]))
        @if visit.is_operator() { (form::button(label, "", &format!("PauseRecovery?paused={paused}"))) }
    };
    Ok(Page::new("Quorum", body).watching("controller").command("quorum status"))
}

pub(super) async fn settings(visit: &Visit<'_>) -> Result<Page, ApiError> {
    let proto::ListSettingsReply { settings, text_settings } = visit.read("ListSettings", visit.listing()).await?;
    let pools = pools::choices(&pools::all(visit).await?);
    let rows = html! { @for row in &settings {
        @let form = Form::new(visit, &row.name);
        @let field = form.text("value", &row.name, &count(row.value), &format!("{} to {}", row.min, row.max));
        tr {
            td { code { (row.name) } small { (row.about) } }
            td.number { (row.value) }
            td.number { (row.default_value) }
            td { @if visit.is_operator() { (form.folded("Change", field, "Save", &format!("SetSetting?name={}", row.name))) } }
        }
    } @for row in &text_settings {
        @let form = Form::new(visit, &row.name);
        @let field = if row.name == api::STORAGE_POOL {
            form.choice("value", &row.name, &row.value, pools.clone())
        } else {
            form.text("value", &row.name, &row.value, "auto, or a name from a node's page")
        };
        tr {
            td { code { (row.name) } small { (row.about) } }
            td.number { (row.value) }
            td.number { (row.default_value) }
            td { @if visit.is_operator() { (form.folded("Change", field, "Save", &format!("SetTextSetting?name={}", row.name))) } }
        }
    } };
    let body = table("settings", &["Setting", ">Value", ">Default", "Actions"], rows);
    Ok(Page::new("Settings", body).watching("setting").command("setting list"))
}
