//! The page for a VM's rarely changed settings: name, flavor, hardware, protection, disks and network cards.

use api::{error::ApiError, proto, size_text};
use maud::{Markup, html};

use super::{
    Page, Visit,
    form::{self, Form},
    pools,
    vms::{self, CHOICES, START, STOP},
    volumes,
    widget::table,
};

pub(super) async fn page(visit: &Visit<'_>, vm: &str) -> Result<Page, ApiError> {
    if !visit.may_change() {
        return Err(ApiError::forbidden("settings need the role member, admin or operator"));
    }
    let vm = vms::get(visit, vm).await?;
    let ask = |after, limit| proto::ListRequest { tenant: vm.tenant.clone(), after, limit, consistency: None };
    let split = |page: proto::ListNetworksReply| (page.networks, page.next);
    let (networks, _) = visit.rows("ListNetworks", CHOICES, ask, split).await?;
    let pools = pools::all(visit).await?;
    let it = format!("vm={}&tenant={}", vm.id, vm.tenant);
    let is_at_rest = vm.node.is_empty() || ["stopped", "failed"].contains(&vm.status.as_str());
    let body = html! {
        p { a href=(visit.link(&format!("/vms/{}", vm.id))) { "Back to " (vm.name) } }
        (power(&vm, "Hardware, network cards and its own disks change while the machine is stopped; volumes at any time."))
        (general(visit, &vm, &it, vms::flavors(visit).await?))
        @if is_at_rest { (hardware(visit, &vm, &it)) }
        (protection(&vm))
        h2 { "Disks" }
        (disks(visit, &vm, &it, is_at_rest))
        (move_disk(visit, &vm, &it, &pools))
        (disk_limit(visit, &vm, &it))
        h2 { "Network cards" }
        (cards(visit, &vm, &it, is_at_rest, &networks))
    };
    Ok(Page::new(&format!("{}: settings", vm.name), body).watching(&vms::watched(&vm)).command("vm --help"))
}

/// Draws the machine's status and the button that stops or starts it, for pages whose forms need it stopped.
pub(super) fn power(vm: &proto::Vm, why: &str) -> Markup {
    let button = |label, action| form::button(label, &vm.name, &format!("{action}&vm={}", vm.id));
    html! {
        .row.aside {
            span { (vms::state(vm)) }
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
pub(super) fn protection(vm: &proto::Vm) -> Markup {
    let (label, text) = if vm.protected {
        ("Unprotect", "It is protected: neither it nor its data disks can be deleted.")
    } else {
        ("Protect", "A protected machine and its data disks cannot be deleted.")
    };
    let action = format!("SetVm?vm={}&protected={}", vm.id, !vm.protected);
    html! { .row.aside { (form::button(label, &vm.name, &action)) span.faint { (text) } } }
}

fn general(visit: &Visit, vm: &proto::Vm, it: &str, flavors: Vec<(String, String)>) -> Markup {
    let backups = vm.backups.clone().unwrap_or_default();
    let [rename, resize, groups, schedule] = ["rename", "resize", "groups", "schedule"].map(|id| Form::new(visit, id));
    let every = match backups.every_millis {
        millis if millis % 3_600_000 == 0 => format!("{}h", millis / 3_600_000),
        millis => format!("{}s", millis / 1000),
    };
    let when = html! {
        (schedule.text("every_millis", "Every", &every, "Such as 6h or 1d; 0: only on demand."))
        (schedule.text("keep", "Keep", &backups.keep.to_string(), "Number of backups; 0: all."))
    };
    let name = rename.text("name", "New name", "", "Lower-case letters, digits and dashes.");
    let names = groups.text("security_groups", "Security groups", &vm.security_groups.join(", "), "Names, by commas.");
    html! {
        (rename.folded("Rename", name, "Save name", &format!("SetVm?{it}")))
        (resize.folded("Change flavor", resize.choice("flavor", "Flavor", &vm.flavor, flavors), "Resize", &format!("ResizeVm?{it}")))
        (groups.folded("Change security groups", names, "Save groups", &format!("SetVmSecurityGroups?{it}")))
        (schedule.folded("Schedule backups", when, "Save schedule", &format!("SetVmBackup?{it}")))
    }
}

fn hardware(visit: &Visit, vm: &proto::Vm, it: &str) -> Markup {
    let form = Form::new(visit, "hardware");
    let fields = html! {
        (form.text("cpu_model", "CPU model", &vm.cpu_model, "auto, host-passthrough, or a model that its node offers."))
        (form.text("machine_type", "Machine type", &vm.machine_type, "auto, or a type that its node offers."))
    };
    form.folded("Change hardware", fields, "Save hardware", &format!("SetVmHardware?{it}"))
}

fn disk_limit(visit: &Visit, vm: &proto::Vm, it: &str) -> Markup {
    let form = Form::new(visit, "disk-limit");
    let fields = html! {
        (form.text("disk_iops", "Operations a second", "", "0: no limit of its own. Empty: as it is."))
        (form.text("disk_bandwidth_bytes", "Bytes a second", "", "Such as 50MiB. A stricter limit of its flavor or of an operator stays."))
    };
    html! {
        @if !vm.disk_limit().is_none() { p { "Its disks are limited to " (vm.disk_limit().to_string()) "." } }
        (form.folded("Limit the disks", fields, "Save limit", &format!("SetVmDiskLimit?{it}")))
    }
}

fn disks(visit: &Visit, vm: &proto::Vm, it: &str, is_at_rest: bool) -> Markup {
    let grow = |id: &str, name: &str, field, action: &str| {
        let form = Form::new(visit, id);
        let size = form.text(field, "New size", "", "Such as 40GiB. A disk never shrinks.");
        form.folded(&format!("Grow {name}"), size, "Grow", action)
    };
    let rows = html! {
        tr #root-disk {
            td {
                "Root disk"
                @if let Some(root) = vm.root_volume() { small { "volume " (volumes::link(visit, &root.id, &root.name)) " in " (root.storage_pool) } }
            }
            td.number { (size_text(vm.disk_bytes)) }
            @if is_at_rest { td { (grow("root", "the root disk", "disk_bytes", &format!("SetVm?{it}"))) } }
        }
        @for proto::DataDisk { name, size_bytes } in &vm.data_disks {
            @let (remove, label) = (Form::new(visit, &format!("remove-{name}")), format!("Remove {name}"));
            tr id={ "disk-" (name) } {
                td { (name) small { "/dev/disk/by-id/virtio-" (name) } }
                td.number { (size_text(*size_bytes)) }
                @if is_at_rest { td {
                    (grow(&format!("grow-{name}"), name, "size_bytes", &format!("GrowVmDisk?{it}&name={name}")))
                    @if !vm.protected {
                        (remove.confirmed(&label, name, "Its data is deleted. This cannot be undone.", &label, &format!("RemoveVmDisk?{it}&name={name}")))
                    }
                } }
            }
        }
    };
    let add = Form::new(visit, "add-disk");
    let fields = html! {
        (add.text("name", "Disk name", "", "At most 20 characters."))
        (add.text("size_bytes", "Size", "", "Such as 100GiB."))
    };
    html! {
        (table("disks", &["Disk", ">Size", "Actions"][..2 + usize::from(is_at_rest)], rows))
        @if is_at_rest { (add.folded("Add a data disk", fields, "Add disk", &format!("AddVmDisk?{it}"))) }
    }
}

/// Draws the form that moves the root disk, if the cloud has another storage pool.
fn move_disk(visit: &Visit, vm: &proto::Vm, it: &str, pools: &[proto::StoragePool]) -> Markup {
    let mut others = pools::choices(pools);
    others.retain(|(name, _)| *name != vm.storage_pool);
    let form = Form::new(visit, "move-disk");
    html! {
        @if !vm.moves_disk_to.is_empty() {
            p { "Its root disk is being moved to storage pool " (vm.moves_disk_to) "." }
        } @else if !others.is_empty() && vm.status == "stopped" {
            @let fields = html! {
                (form.choice("storage_pool", "Storage pool", "", others))
                p { "The disk is copied by way of a backup, which is billed, and cannot be deleted while the machine is made from it." }
                @if vm.has_own_disks() { p { "Its present disks on the node are set aside, and count against the quota until you delete them." } }
                @if vm.recovery == "available" && !vm.disposable { p { "In the pool local its recovery becomes restart-in-place." } }
                @if vm.recovery == "restart-in-place" { p { "Its recovery becomes available if all its disks are then in Ceph." } }
            };
            (form.folded("Move the root disk", fields, "Move", &format!("MoveVmDisk?{it}")))
        } @else if !others.is_empty() {
            p.faint { "While it is stopped, its root disk can move to another storage pool." }
        }
    }
}

fn cards(visit: &Visit, vm: &proto::Vm, it: &str, is_at_rest: bool, networks: &[proto::Network]) -> Markup {
    let rows = html! { @for (number, nic) in vm.nics.iter().enumerate() {
        tr id={ "card-" (nic.network) } {
            td { (nic.network) }
            td { (nic.ip) small { (nic.ip6) } }
            td { (nic.mac) }
            @if is_at_rest { td {
                @if number == 0 { span.faint { "The first card stays." } }
                @else { (form::button("Remove", &format!("the card in {}", nic.network), &format!("RemoveVmNic?{it}&network={}", nic.network))) }
            } }
        }
    } };
    let others: Vec<_> = networks.iter().filter(|row| vm.nics.iter().all(|nic| nic.network != row.name)).collect();
    let add = Form::new(visit, "add-card");
    let fields = html! {
        (add.choice("nic.network", "Network", "", others.iter().map(|row| (&row.name, format!("{} ({})", row.name, row.range)))))
        (add.text("nic.ip", "Address", "", "Empty: the lowest free one."))
    };
    html! {
        (table("network cards", &["Network", "Address", "MAC address", "Actions"][..3 + usize::from(is_at_rest)], rows))
        @if is_at_rest && others.is_empty() {
            p.faint { "Another card needs another " a href={ "/networks?tenant=" (vm.tenant) } { "network" } "." }
        } @else if is_at_rest { (add.folded("Add a network card", fields, "Add card", &format!("AddVmNic?{it}"))) }
    }
}
