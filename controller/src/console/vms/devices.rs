//! The forms for a machine's disks, CD drives and network cards.

use api::{
    proto, size_text,
    status::{NicState, VmStatus},
};
use maud::{Markup, html};

use super::BOOT_ORDERS;
use crate::console::{
    Visit,
    choices::{self, Choices},
    form::{self, Form},
    links, pools, volumes,
    widget::{or, status, table, time},
};

const RATE_HINT: &str = "Such as 100M or 2.5G. 0: no limit of its own.";

pub(super) fn disk_limit(visit: &Visit, vm: &proto::Vm, it: &str) -> Markup {
    let form = Form::filled(visit, "disk-limit", &vm.revision);
    let fields = html! {
        (form.number("disk_iops", "Operations a second", vm.disk_iops, "0: no limit of its own."))
        (form.number("disk_bandwidth_bytes", "Bytes a second", vm.disk_bandwidth_bytes, "Such as 50MiB. A stricter limit of its flavor or of an operator stays."))
        @if visit.is_operator() { (form.tick("enforce", "Enforce what you change, so that the tenant cannot lift it", false)) }
    };
    html! {
        @if !vm.disk_limit().is_none() { p { "Its disks are limited to " (vm.disk_limit().to_string()) "." } }
        (form.folded("Limit the disks", fields, "Save limit", &action!(SetVmDiskLimit, "{it}")))
    }
}

pub(super) fn disks(visit: &Visit, vm: &proto::Vm, it: &str, is_at_rest: bool) -> Markup {
    let runs = vm.status() == VmStatus::Running;
    let (may_grow, may_plug) = (is_at_rest || runs, is_at_rest || (runs && vm.hardware == "virtio"));
    let rows = html! { @for disk in &vm.disks {
        @let (name, is_root) = (&disk.name, disk.role == "root");
        @let id = if is_root { "root-disk".into() } else { format!("disk-{name}") };
        tr id=(id) {
            td {
                @if is_root { "Root disk" } @else { (name) }
                @if !disk.change.is_empty() { " (" (disk.change) ")" }
                small { (disk.path) }
            }
            td.number { (size_text(disk.size_bytes)) }
            td {
                (disk.storage_pool)
                @if !disk.volume.is_empty() { small { "volume " (volumes::link(visit, &disk.volume_id, &disk.volume)) } }
            }
            td { @if disk.ends_with_vm { "yes" } @else { "no" } }
            td { @if disk.safe_at_millis == 0 { "none" } @else { (time(disk.safe_at_millis)) } }
            @if may_grow { td { @if disk.change.is_empty() {
                @let grow = Form::filled(visit, &format!("grow-{id}"), &vm.revision);
                @let size = |field| grow.number(field, "New size", disk.size_bytes, "Such as 40GiB. A disk never shrinks.");
                @if is_root {
                    (grow.folded("Grow the root disk", size("disk_bytes"), "Grow", &action!(SetVm, "{it}")))
                } @else {
                    (grow.folded(format!("Grow {name}"), size("size_bytes"), "Grow", &action!(GrowVmDisk, "{it}&name={name}")))
                }
                @if disk.role == "data" && may_plug && !vm.protected {
                    (form::button(visit, "Remove", name, &action!(RemoveVmDisk, "{it}&name={name}").confirmed(name, "")))
                }
            } } }
        }
    } };
    let add = Form::new(visit, "add-disk");
    let fields = html! {
        (add.text("name", "Disk name", "", "At most 20 characters."))
        (add.text("size_bytes", "Size", "", "Such as 100GiB."))
    };
    let header = ["Disk", ">Size", "Storage pool", "Ends with the VM", "Safe backup", "Actions"];
    html! {
        (table("disks", &header[..5 + usize::from(may_grow)], rows))
        @if may_plug { (add.folded("Add a data disk", fields, "Add disk", &action!(AddVmDisk, "{it}"))) }
    }
}

/// Draws the form that moves the root disk, if the cloud has another storage pool.
pub(super) fn move_disk(visit: &Visit, vm: &proto::Vm, it: &str, pools: &[proto::StoragePool]) -> Markup {
    let mut others = pools::choices(pools);
    others.retain(|(name, _)| *name != vm.storage_pool);
    let form = Form::new(visit, "move-disk");
    html! {
        @if !vm.moves_disk_to.is_empty() {
            p { "Its root disk is being moved to storage pool " (vm.moves_disk_to) "." }
            @if vm.status() == VmStatus::Migrating {
                .row { (super::super::form::button(visit, "Cancel the move", &vm.name, &action!(CancelVmDiskMove, "{it}"))) }
            }
        } @else if !others.is_empty() && matches!(vm.status(), VmStatus::Stopped | VmStatus::Running | VmStatus::Suspended) {
            @let fields = html! {
                (form.choice("storage_pool", "Storage pool", "", others))
                @if vm.status() == VmStatus::Stopped {
                    p { "The disk is copied by way of a backup, which is billed, and cannot be deleted while the VM is made from it." }
                    @if vm.has_own_disks() { p { "Its present disks on the host are set aside, and count against the quota until you delete them." } }
                } @else {
                    (form.text("rate_bytes", "Limit for each second", "", "Such as 100MiB. Empty: none."))
                    p { "The VM keeps running, and migrates to another host while its root disk and data disks are copied." }
                }
                @if vm.recovery == "available" && !vm.disposable { p { "In the pool local its recovery becomes restart-in-place." } }
                @if vm.recovery == "restart-in-place" { p { "Its recovery becomes available if all its disks are then in shared pools." } }
            };
            (form.folded("Move the root disk", fields, "Move", &action!(MoveVmDisk, "{it}")))
        } @else if !others.is_empty() {
            p.faint { "While it runs or is stopped, its root disk can move to another storage pool." }
        }
    }
}

pub(super) fn cd_drives(visit: &Visit, vm: &proto::Vm, it: &str, isos: &[proto::Image]) -> Markup {
    let rows = html! { @for cd in &vm.cdroms {
        tr id={ "drive-" (cd.drive) } {
            td { "Drive " (cd.drive) }
            td { (or(&cd.image, "empty")) }
            td { @if !cd.image.is_empty() { (form::button(visit, "Eject", &cd.image, &action!(EjectVmCdrom, "{it}&drive={}", cd.drive))) } }
        }
    } };
    let (insert, order) = (Form::new(visit, "insert"), Form::filled(visit, "boot-order", &vm.revision));
    let fields = html! {
        (insert.choice("image", "ISO", "", isos.iter().map(|iso| choices::image(iso, &vm.tenant))))
        (insert.choice("drive", "Drive", "", [("", "The first empty one"), ("1", "Drive 1"), ("2", "Drive 2")]))
        p.question { "A drive that the running guest lacks comes with its next start." }
    };
    let present = vm.boot_order.join(",");
    let other = BOOT_ORDERS.iter().all(|order| order.0 != present).then_some((&*present, &*present));
    let orders = order.choice(
        "boot_order",
        "Boot order, from its next start",
        &present,
        BOOT_ORDERS.into_iter().chain(other.filter(|it| !it.0.is_empty())),
    );
    html! {
        @if !vm.cdroms.is_empty() { (table("CD drives", &["Drive", "ISO", "Actions"], rows)) }
        @if isos.is_empty() {
            p.faint { "A CD drive takes an ISO. " a href={ "/images?tenant=" (vm.tenant) } { "Import one" } "." }
        } @else { (insert.folded("Insert an ISO", fields, "Insert", &action!(InsertVmCdrom, "{it}"))) }
        @if !vm.cdroms.is_empty() { (order.folded("Change the boot order", orders, "Save boot order", &action!(SetVmBootOrder, "{it}"))) }
    }
}

pub(super) fn cards(visit: &Visit, vm: &proto::Vm, it: &str, mut networks: Choices) -> Markup {
    let rate = |mbit: u32| if mbit == 0 { "none".into() } else { format!("{mbit} Mbit/s") };
    let rows = html! { @for (number, nic) in vm.nics.iter().enumerate() {
        tr id={ "card-" (nic.network) } {
            td { (links::named(visit, "network", &vm.tenant, &nic.network)) @if !nic.state.is_empty() { small { (status(&nic.state)) } } }
            td { (nic.ip) small { (nic.ip6) } @for it in &nic.virtual_ips { small { "virtual IP " (it) } } @for it in &nic.forwards { small { "forwards " (it) } } }
            td { (nic.mac) }
            td { @if nic.rate_in_mbit + nic.rate_out_mbit == 0 { "none" } @else { "in " (rate(nic.rate_in_mbit)) ", out " (rate(nic.rate_out_mbit)) } }
            td {
                @let form = Form::filled(visit, &format!("rates-{}", nic.network), &vm.revision);
                @let limits = html! {
                    (form.number("rate_in_mbit", "Receives at most, in Mbit/s", nic.rate_in_mbit, RATE_HINT))
                    (form.number("rate_out_mbit", "Sends at most, in Mbit/s", nic.rate_out_mbit, RATE_HINT))
                };
                @let title = html! { "Limit" span.unseen { " the card in " (nic.network) } };
                (form.folded(title, limits, "Save rates", &action!(SetVmRates, "{it}&network={}", nic.network)))
                (change_nic(visit, vm, it, nic, &networks))
                @if number == 0 { span.faint { "The first card stays." } }
                @else if nic.state() != NicState::Removing {
                    (form::button(visit, "Remove", &format!("the card in {}", nic.network), &action!(RemoveVmNic, "{it}&network={}", nic.network)))
                }
            }
        }
    } };
    networks.retain(|(name, _)| vm.nics.iter().all(|nic| nic.network != *name));
    let (add, forward) = (Form::new(visit, "add-card"), Form::filled(visit, "forward", ""));
    let ranges = html! {
        (forward.choice("network", "Card that forwards", "", vm.nics.iter().map(|nic| (&nic.network, &nic.network))))
        (forward.text("add", "Add ranges", "", "Senders behind the VM, by commas, such as 192.168.0.0/16."))
        (forward.text("remove", "Remove ranges", "", ""))
    };
    html! {
        (table("network cards", &["Network", "Address", "MAC address", "Limit", "Actions"], rows))
        @if networks.is_empty() {
            p.faint { "Another card needs another " a href={ "/networks?tenant=" (vm.tenant) } { "network" } "." }
        } @else {
            @let fields = html! { (add.choice("nic.network", "Network", "", networks)) (add.text("nic.ip", "Address", "", "Empty: the lowest free one.")) (add.text("nic.mac", "MAC address", "", "Empty: a new one.")) };
            (add.folded("Add a network card", fields, "Add card", &action!(AddVmNic, "{it}")))
        }
        (forward.folded("Use as a router", ranges, "Save ranges", &action!(SetVmForwarding, "{it}")))
    }
}

fn change_nic(visit: &Visit, vm: &proto::Vm, it: &str, nic: &proto::Nic, networks: &Choices) -> Markup {
    let form = Form::filled(visit, &format!("nic-{}", nic.network), &vm.revision);
    let is_offered = |name: &String| *name == nic.network || vm.nics.iter().all(|other| other.network != *name);
    let fields = html! {
        (form.choice("new_network", "Network", &nic.network, networks.iter().filter(|(name, _)| is_offered(name)).cloned()))
        (form.text("ip", "New address", "", &format!("Empty: {}, or the lowest free one of another network.", if nic.ip.is_empty() { "as it is" } else { &nic.ip })))
        (form.text("ip6", "New IPv6 address", "", ""))
        (form.text("mac", "MAC address", &nic.mac, "It changes only while the VM is stopped."))
    };
    let title = html! { "Change" span.unseen { " the card in " (nic.network) } };
    form.folded(title, fields, "Save card", &action!(SetVmNic, "{it}&network={}", nic.network))
}

pub(super) fn placement(visit: &Visit, vm: &proto::Vm, it: &str) -> Markup {
    let form = Form::filled(visit, "placement", &vm.revision);
    let fields = html! {
        (form.text("affinity_group", "Affinity group", &vm.affinity_group, "VMs of one group share a host."))
        (form.text("anti_affinity_group", "Anti-affinity group", &vm.anti_affinity_group, "VMs of one group never share a host."))
        (form.text("node_label", "Host label", &vm.node_label, "It runs only on hosts with this label."))
    };
    form.folded("Change the rules for its host", fields, "Save rules", &action!(SetVmPlacement, "{it}"))
}
