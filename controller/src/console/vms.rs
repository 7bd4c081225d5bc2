//! The list of machines, and what the pages of one machine share.

use api::{error::ApiError, proto, size_text};
use maud::{Markup, html};

use super::{
    Page, Visit,
    form::{self, Form},
    visit::ROWS,
    widget::{filters, owner, pager, progress, status_with, table, time},
};

pub(super) mod create;
mod devices;
pub(super) mod records;
pub(super) mod screens;
pub(super) mod settings;
pub(super) mod summary;

const START: &str = "SetVmPower?wanted=running";
const STOP: &str = "SetVmPower?wanted=stopped";
const REBOOT: &str = "RebootVm?";
const BACK_UP: &str = "BackUpVm?full=false";
const STATUSES: [(&str, &str); 8] = [
    ("", "All"),
    ("running", "Running"),
    ("stopped", "Stopped"),
    ("suspended", "Suspended"),
    ("pending", "Pending"),
    ("interrupted", "Interrupted"),
    ("failed", "Failed"),
    ("lost", "Lost"),
];
const RECOVERIES: [(&str, &str); 4] = [
    ("restart-in-place", "restart-in-place: waits for its node"),
    ("exclusive", "exclusive: goes elsewhere, from Ceph or its backup; never two run"),
    ("available", "available: goes elsewhere, from Ceph or its backup; two may run"),
    ("none", "none: stays off"),
];
const BOOT_ORDERS: [(&str, &str); 3] =
    [("disk,cdrom", "Disk, then CD"), ("cdrom,disk", "CD, then disk"), ("disk", "Only the disk")];
const PRIORITY_HINT: &str = "0 to 255. When room is short, a higher one is placed first.";
const DISPOSABLE: &str = "Disposable: made anew from its image when its node is lost";
pub(super) const HARDWARE: [(&str, &str); 3] = [
    ("virtio", "virtio: the fastest; the guest needs virtio drivers"),
    ("compatible", "compatible: SATA and e1000e, for guests without virtio"),
    ("windows", "windows: q35, UEFI with Secure Boot, TPM 2.0"),
];
pub(super) const FIRMWARE: [(&str, &str); 2] = [("bios", "BIOS"), ("uefi", "UEFI")];

pub(super) async fn list(visit: &Visit<'_>) -> Result<Page, ApiError> {
    let [tenant, node, wanted, text, image] =
        ["tenant", "node", "status", "text", "image"].map(|name| visit.asked(name).trim().to_lowercase());
    let asked = proto::ListVmsRequest { tenant, node, status: wanted, text, image, ..Default::default() };
    let ask = |after, limit| proto::ListVmsRequest { after, limit, ..asked.clone() };
    let (vms, next) = visit.rows("ListVms", ROWS, ask, |page: proto::ListVmsReply| (page.vms, page.next)).await?;
    let rows = html! { @for vm in &vms {
        tr id=(vm.id) {
            td {
                @if visit.may_change() {
                    input id={ "tick-" (vm.id) } type="checkbox" name="_each" value={ (vm.id) " " (vm.name) } aria-label={ "Select " (vm.name) };
                }
                a href=(visit.link(&format!("/vms/{}", vm.id))) { (vm.shown_name()) } (owner(visit, &vm.tenant))
            }
            td { (state(vm)) }
            td { @for nic in &vm.nics { (nic.ip) " " } small { (vm.floating_ip) } }
            td { (vm.flavor) small { (vm.shown_vcpus()) " vCPU, " (vm.shown_memory(size_text)) } }
            td { (vm.node) }
            td { (time(vm.backups.as_ref().map_or(0, |backups| backups.safe_at_millis))) }
            @if visit.may_change() {
                td { @if !vm.node.is_empty() && vm.status != "lost" { a href={ "/vms/" (vm.id) "/console" } { "Console" span.unseen { " of " (vm.name) } } } }
            }
        }
    } };
    let titles = ["Name", "Status", "Address", "Flavor", "Node", "Safe backup", "Actions"];
    let body = html! {
        p.row {
            @if visit.may_change() { a.button.primary href=(visit.link("/vms/new")) { "New machine" } }
            @for (word, text) in STATUSES {
                a.tab href=(visit.here_with("status", word)) aria-current=[(asked.status == word).then_some("true")] { (text) }
            }
            a href=(visit.link("/top")) { "Heaviest machines" }
        }
        (filters(visit, "machines", &[("text", "with", &asked.text), ("node", "on node", &asked.node), ("image", "made from", &asked.image)]))
        (Form::new(visit, "ticked").around(html! {
            (table("machines", &titles[..6 + usize::from(visit.may_change())], rows))
            @if visit.may_change() && !vms.is_empty() {
                p.row.ticked {
                    span.faint { "Selected machines:" }
                    @for (label, action) in [("Start", START), ("Stop", STOP), ("Reboot", REBOOT), ("Back up", BACK_UP)] {
                        button name="_do" value=(action) { (label) }
                    }
                    @if visit.is_operator() { button name="_do" value="MigrateVm?to=" { "Migrate" } }
                }
            }
        }))
        (pager(visit, &next))
    };
    // New machines appear at the end of the list, so only the last page watches all machines.
    let watched = if next.is_empty() { vec!["vm"] } else { vms.iter().map(|vm| vm.id.as_str()).collect() };
    Ok(Page::new("Machines", body).watching(&watched.join(" ")).command("vm list"))
}

pub(super) fn state(vm: &proto::Vm) -> Markup {
    html! {
        (status_with(&vm.status, vm.health.as_ref()))
        (progress(vm.progress.as_ref()))
        @if !vm.health.as_ref().is_some_and(|health| health.reason.contains(&vm.reason)) { small { (vm.reason) } }
    }
}

pub(super) async fn get(visit: &Visit<'_>, vm: &str) -> Result<proto::Vm, ApiError> {
    visit.read("GetVm", proto::GetVmRequest { tenant: visit.asked("tenant").into(), vm: vm.into(), stale: false }).await
}

/// Returns the ids whose changes show on a machine's pages.
fn watched(vm: &proto::Vm) -> String {
    vm.volumes.iter().fold(vm.id.clone(), |ids, volume| ids + " " + &volume.id)
}

/// Returns the fields of a form that name the machine.
fn it(vm: &proto::Vm) -> String {
    format!("vm={}&tenant={}", vm.id, vm.tenant)
}

/// Draws the links between the pages of one machine.
pub(super) fn tabs(visit: &Visit, vm: &proto::Vm, here: &str) -> Markup {
    let own = |page: &str| visit.link(&format!("/vms/{}{page}", vm.id));
    let of = |section: &str| format!("/{section}?tenant={}&of={}", vm.tenant, vm.id);
    let tabs = [
        ("Summary", own("")),
        ("Settings", own("/settings")),
        ("Backups", of("backups")),
        ("Details", own("/details")),
        ("History", own("/history")),
        ("Cost", of("bill")),
    ];
    html! { nav.tabs aria-label="This machine" {
        @for (name, place) in tabs.iter().filter(|tab| tab.0 != "Settings" || visit.may_change()) {
            a href=(place) aria-current=[(*name == here).then_some("page")] { (name) span.unseen { " of " (vm.name) } }
        }
    } }
}

/// Draws the machine's status and the button that stops or starts it, for pages whose forms need it stopped.
pub(super) fn power(vm: &proto::Vm, why: &str) -> Markup {
    let button = |label, action| form::button(label, &vm.name, &format!("{action}&vm={}", vm.id));
    html! {
        .row.aside {
            span { (state(vm)) }
            @match vm.status.as_str() {
                "running" | "suspended" | "interrupted" => (button("Stop", STOP)),
                "stopped" => (button("Start", START)),
                _ => {},
            }
            span.faint { (why) }
        }
    }
}

/// Tells whether the machine is protected, with the button that changes that.
fn protection(vm: &proto::Vm) -> Markup {
    let (label, text) = if vm.protected {
        ("Unprotect", "It is protected: neither it nor its data disks can be deleted.")
    } else {
        ("Protect", "A protected machine and its data disks cannot be deleted.")
    };
    let action = format!("SetVm?vm={}&protected={}", vm.id, !vm.protected);
    html! { .row.aside { (form::button(label, &vm.name, &action)) span.faint { (text) } } }
}
