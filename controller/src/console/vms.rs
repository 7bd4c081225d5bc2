//! Pages for VMs: the list, the creation form, a VM's details, and its consoles.

use api::{error::ApiError, proto, quantity::duration_text, size_text};
use hyper::{Response, StatusCode};
use maud::{Markup, html};

use super::{
    Page, Visit,
    form::{self, Form},
    frame, images, people, pools,
    visit::ROWS,
    vm_settings, volumes,
    widget::{facts, filters, monthly, owner, pager, progress, remedy, status_with, table, time},
};
use crate::http::Body;

/// Limits the images and networks that a form offers.
pub(super) const CHOICES: usize = 500;
pub(super) const START: &str = "SetVmPower?wanted=running";
pub(super) const STOP: &str = "SetVmPower?wanted=stopped";
const REBOOT: &str = "RebootVm?";
const BACK_UP: &str = "BackUpVm?full=false";
const MIGRATE: &str = "MigrateVm?to=";
const RECOVERIES: [(&str, &str); 5] = [
    ("", "default: available if all its disks are in Ceph, else restart-in-place"),
    ("restart-in-place", "restart-in-place: waits for its node"),
    ("exclusive", "exclusive: goes elsewhere, from Ceph or its backup; never two run"),
    ("available", "available: goes elsewhere, from Ceph or its backup; two may run"),
    ("none", "none: stays off"),
];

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
                a href=(visit.link(&format!("/vms/{}", vm.id))) { (vm.name) } (owner(visit, &vm.tenant))
            }
            td { (state(vm)) }
            td { @for nic in &vm.nics { (nic.ip) " " } small { (vm.floating_ip) } }
            td { (vm.flavor) }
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
            @for (word, text) in [("", "All"), ("running", "Running"), ("stopped", "Stopped"), ("pending", "Pending"), ("failed", "Failed"), ("lost", "Lost")] {
                a.tab href=(visit.here_with("status", word)) aria-current=[(asked.status == word).then_some("true")] { (text) }
            }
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
                    @if visit.is_operator() { button name="_do" value=(MIGRATE) { "Migrate" } }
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

/// The form for a new machine. The query may name an `image`, such as a backup, and in `like` a machine whose settings prefill the
/// form.
pub(super) async fn new(visit: &Visit<'_>) -> Result<Page, ApiError> {
    let like = if visit.asked("like").is_empty() { None } else { get(visit, visit.asked("like")).await.ok() };
    let name = like.as_ref().map(|vm| format!("{}-restored", vm.name)).unwrap_or_default();
    let like = like.unwrap_or_default();
    let (images, _) =
        images::fitting(visit, CHOICES, |image| !images::is_backup(image) || image.name == visit.asked("image"))
            .await?;
    let (networks, _) =
        visit.list("ListNetworks", CHOICES, |page: proto::ListNetworksReply| (page.networks, page.next)).await?;
    let flavors = flavors(visit).await?;
    let pools = pools::all(visit).await?;
    let pool = pools.iter().find(|pool| pool.name == like.storage_pool).or(pools.iter().find(|pool| pool.is_default));
    let form = Form::new(visit, "new");
    let fields = html! {
        (form.tenant())
        (form.text("name", "Name", &name, "Lower-case letters, digits and dashes. It becomes the host name."))
        (form.choice("image", "Image", visit.asked("image"), images.iter().map(|row| (&row.name, &row.name))))
        (form.choice("flavor", "Flavor", &like.flavor, flavors))
        @if pools.len() > 1 {
            (form.choice("storage_pool", "Storage pool of its root disk", pool.map_or("", |pool| &pool.name), pools::choices(&pools)))
        }
        @let network = like.nics.first().map_or("", |nic| &nic.network);
        (form.choice("network", "Network", network, networks.iter().map(|row| (&row.name, format!("{} ({})", row.name, row.range)))))
        (form.lines("ssh_keys", "SSH keys", "Public keys, one a line."))
        details open[form.was_refused()] {
            summary { "More" }
            (form.text("security_groups", "Security groups", &like.security_groups.join(", "), "Names, by commas. Empty: the group 'default'."))
            (form.lines("user_data", "User data", "For cloud-init."))
            (form.text("volumes", "Volumes", "", "Names of detached volumes, by commas."))
            @if pools.len() > 1 {
                (form.choice("keep_root", "A root disk in Ceph", "", [("false", "is deleted with the machine"), ("true", "stays as a volume")]))
            }
            (form.text("anti_affinity_group", "Anti-affinity group", "", "A name of your choice. Machines with the same one never share a node."))
            (form.text("affinity_group", "Affinity group", "", "A name of your choice. Machines with the same one share a node."))
            (form.text("node_label", "Node label", &like.node_label, "It runs only on nodes with this label. Empty: on any."))
            (form.text("cpu_model", "CPU model", "", "A model that a node offers, or host-passthrough. Empty: the cloud's choice."))
            (form.choice("recovery", "Recovery when its node is lost", &like.recovery, RECOVERIES))
            (form.text("priority", "Priority", &like.priority.to_string(), "0 to 255. When room is short, a higher one is placed first."))
        }
        (quota_then(visit))
        p { button.primary name="_do" value="CreateVm?_then=/vms/{id}" { "Create machine" } }
    };
    let body = html! {
        @if images.is_empty() { p.notice { "A machine needs an image. " a href=(visit.link("/images")) { "Import one" } "." } }
        @if networks.is_empty() { p.notice { "A machine needs a network. " a href=(visit.link("/networks")) { "Create one" } "." } }
        @if !images.is_empty() && !networks.is_empty() { (form.around(fields)) }
    };
    Ok(Page::new("New machine", body)
        .watching("image network")
        .command("vm create NAME --image IMAGE --flavor FLAVOR --network NETWORK"))
}

/// Shows how much of its machine quota the tenant would use with one more machine.
fn quota_then(visit: &Visit) -> Markup {
    let tenant = visit.tenants.iter().find(|row| visit.tenant() == Some(&row.name));
    let counts = tenant.and_then(|row| Some((row.used?.vms + 1, row.quota?.vms))).filter(|pair| pair.1 != u64::MAX);
    html! { @if let Some((then, most)) = counts { p.faint { "Quota then: " (then) " of " (most) " machines." } } }
}

/// Returns the name of each flavor and a text with its size and its price while it runs, the cheapest first.
pub(super) async fn flavors(visit: &Visit<'_>) -> Result<Vec<(String, String)>, ApiError> {
    let proto::ListFlavorsReply { mut flavors } = visit.read("ListFlavors", visit.listing()).await?;
    flavors.sort_by_key(|flavor| flavor.weight_milli);
    let text = |row: &proto::Flavor| {
        let month = monthly(row.nano_per_hour);
        format!("{}: {} vCPU, {}, costs {month} a month", row.name, row.vcpus, size_text(row.memory_bytes))
    };
    Ok(flavors.iter().map(|row| (row.name.clone(), text(row))).collect())
}

pub(super) async fn get(visit: &Visit<'_>, vm: &str) -> Result<proto::Vm, ApiError> {
    visit.read("GetVm", proto::GetVmRequest { tenant: visit.asked("tenant").into(), vm: vm.into(), stale: false }).await
}

pub(super) async fn show(visit: &Visit<'_>, vm: &str) -> Result<Page, ApiError> {
    let vm = get(visit, vm).await?;
    let history = people::recent(visit, &vm.tenant, &vm.id).await?;
    let backups = vm.backups.clone().unwrap_or_default();
    let safe = match backups.safe_at_millis {
        0 if vm.loses_nothing => "none: its data is only in Ceph".into(),
        0 if vm.volumes.iter().any(|volume| !volume.local) => "none: its local disks are on one host only".into(),
        0 => "none: its data is on one host only".into(),
        at => format!("of {}", time(at)),
    };
    let usage = |used: &proto::VmUsage| {
        let (memory, disk) = (size_text(used.memory_used_bytes), size_text(used.disk_used_bytes));
        format!("{memory} of memory, {disk} of local disk, {} of CPU time", duration_text(used.cpu_time_millis))
    };
    let body = html! {
        p { (state(&vm)) }
        (remedy(vm.health.as_ref()))
        @for warning in &vm.warnings { p.notice { "Warning: " (warning) "." } }
        @if visit.may_change() { (buttons(visit, &vm)) }
        (facts(&[
            ("Address", vm.nics.iter().map(|nic| format!("{} {} in {}", nic.ip, nic.ip6, nic.network)).collect::<Vec<_>>().join(", ")),
            ("Floating IP", vm.floating_ip.clone()),
            ("Security groups", if vm.security_groups.is_empty() { "none: it lets nothing in".into() } else { vm.security_groups.join(", ") }),
            ("Flavor", format!("{}: {} vCPU, {} of memory, {} of disk", vm.flavor, vm.vcpus, size_text(vm.memory_bytes), size_text(vm.disk_bytes))),
            ("Root disk", root_disk(&vm)),
            ("Data disks", api::proto::DataDisk::list_text(&vm.data_disks)),
            ("Former disks", former_disks(&vm.set_aside)),
            ("Disk limit", vm.disk_limit().to_string()),
            ("Hardware", vm.hardware_text()),
            ("In use", vm.usage.as_ref().map(usage).unwrap_or_default()),
            ("Image", vm.image.clone()),
            ("Node", vm.node.clone()),
            ("Made by", if vm.made_by.is_empty() { String::new() } else { format!("load balancer {}, which deletes it with its disks when it leaves", vm.made_by) }),
            ("Node label", vm.node_label.clone()),
            ("Affinity group", vm.affinity_group.clone()),
            ("Anti-affinity group", vm.anti_affinity_group.clone()),
            ("Last move failed", vm.move_failure.clone()),
            ("Recovery", if vm.priority == 0 { vm.recovery.clone() } else { format!("{}, priority {}", vm.recovery, vm.priority) }),
            ("Data loss window", if vm.loses_nothing { "none: all its disks are in Ceph" } else { "" }.into()),
            ("Protection", if vm.protected { "it cannot be deleted" } else { "" }.into()),
            ("Safe backup", if backups.asked == backups.answered { safe } else { format!("{safe}; a backup is being made") }),
            ("Last backup failed", backups.reason.clone()),
            ("Created", format!("{} as {} of {}", time(vm.created_at_millis), vm.id, vm.tenant)),
        ]))
        p.row {
            @if visit.may_change() { a href=(visit.link(&format!("/vms/{}/settings", vm.id))) { "Its settings, disks and cards" } }
            a href={ "/backups?tenant=" (vm.tenant) "&of=" (vm.id) } { "Its backups and snapshots" }
            a href={ "/bill?tenant=" (vm.tenant) "&of=" (vm.id) } { "Its cost" }
            a href={ "/activity?tenant=" (vm.tenant) "&on=" (vm.id) } { "Its whole history" }
        }
        @if visit.may_change() { (changes(visit, &vm)) }
        (volumes::of_machine(visit, &vm))
        h2 { "Recent changes" }
        (history)
    };
    Ok(Page::new(&vm.name, body).watching(&watched(&vm)).command(&format!("vm show {}", vm.name)))
}

/// Returns the ids whose changes show on a machine's pages.
pub(super) fn watched(vm: &proto::Vm) -> String {
    vm.volumes.iter().fold(vm.id.clone(), |ids, volume| ids + " " + &volume.id)
}

fn root_disk(vm: &proto::Vm) -> String {
    let place = format!("in storage pool {}", vm.storage_pool);
    if vm.moves_disk_to.is_empty() { place } else { format!("{place}; it is being moved to {}", vm.moves_disk_to) }
}

fn former_disks(disks: &[proto::FormerDisk]) -> String {
    let size = size_text(disks.iter().map(|disk| disk.size_bytes).sum());
    if disks.is_empty() { String::new() } else { format!("{} set aside, which take {size} of the quota", disks.len()) }
}

/// Draws the buttons. Those that make no sense in the machine's status are disabled, with the reason below.
fn buttons(visit: &Visit, vm: &proto::Vm) -> Markup {
    let mut all = vec![
        (if vm.status == "suspended" { "Resume" } else { "Start" }, START, &["stopped", "failed", "suspended"][..]),
        ("Stop", STOP, &["running", "suspended", "interrupted"]),
        ("Reboot", REBOOT, &["running"]),
        ("Suspend", "SetVmPower?wanted=suspended", &["running"]),
        ("Back up", BACK_UP, &["running", "stopped", "suspended"]),
    ];
    all.extend(visit.is_operator().then_some(("Migrate", MIGRATE, &["running", "stopped"][..])));
    let link = |place, label| html! { a.button href={ "/vms/" (vm.id) "/" (place) } { (label) } };
    let mut controls = vec![
        ("Console", (!vm.node.is_empty() && vm.status != "lost").then(|| link("console", "Console"))),
        ("Screen", (vm.status == "running").then(|| link("screen", "Screen"))),
    ];
    controls.extend(all.into_iter().map(|(label, action, statuses)| {
        let button = || form::button(label, &vm.name, &format!("{action}&vm={}", vm.id));
        (label, statuses.contains(&vm.status.as_str()).then(button))
    }));
    let disabled: Vec<_> = controls.iter().filter(|pair| pair.1.is_none()).map(|pair| pair.0).collect();
    html! {
        .row { @for (label, control) in &controls {
            @if let Some(control) = control { (control) } @else { button disabled aria-describedby="why-not" { (label) } }
        } }
        p { small #why-not { (disabled.join(", ")) ": not while it is " (vm.status) "." } }
    }
}

/// Renders the few commonly used forms. The others have their own page.
fn changes(visit: &Visit, vm: &proto::Vm) -> Markup {
    let it = format!("vm={}&tenant={}", vm.id, vm.tenant);
    let [login, snapshot] = ["password", "snapshot"].map(|id| Form::new(visit, id));
    let user = login.text("user", "User", "root", "The guest agent sets a new password, which is shown once.");
    let about = match vm.root_volume() {
        Some(_) => "It stays until you delete it, and you can restore it as a new machine.",
        None => "It stays until you delete it, and you can revert the machine to it.",
    };
    let name = snapshot.text("name", "Snapshot name", "", about);
    let loss = match vm.root_volume() {
        Some(root) if root.ends_with_vm => "This cannot be undone. Its root volume is deleted too; other volumes stay.",
        _ if vm.volumes.is_empty() => "This cannot be undone.",
        _ => "This cannot be undone. Its volumes stay, and are still billed.",
    };
    let deletion = Form::new(visit, &format!("delete-{}", vm.id));
    html! {
        (login.folded("Set a password", user, "Make password", &format!("SetVmPassword?{it}")))
        (snapshot.folded("Take a snapshot", name, "Take snapshot", &format!("CopyVmDisk?{it}&kind=snapshot")))
        @if !vm.set_aside.is_empty() {
            @let warning = "They are what reverts and recoveries have replaced, and cannot be brought back afterwards.";
            (Form::new(visit, "set-aside")
                .confirmed("Delete former disks", &vm.name, warning, "Delete them", &format!("DeleteVmSetAside?{it}")))
        }
        @if vm.protected { (vm_settings::protection(vm)) }
        @else { (deletion.confirmed("Delete", &vm.name, loss, &format!("Delete {}", vm.name), &format!("DeleteVm?{it}&_then=/vms"))) }
    }
}

/// The serial console, which fills the window.
pub(super) async fn serial(visit: &Visit<'_>, vm: &str) -> Result<Response<Body>, ApiError> {
    if !visit.may_change() {
        return Err(ApiError::forbidden("a console needs the role member, admin or operator"));
    }
    let vm = get(visit, vm).await?;
    let body = html! {
        link rel="stylesheet" href="/assets/xterm.css";
        main.serial {
            .row {
                h1 { "Console of " a #back href={ "/vms/" (vm.id) } { (vm.name) } }
                a href={ "/vms/" (vm.id) "/screen" } { "Screen" }
                span #line role="status" { "connecting" }
                span.faint { "Ctrl+] leaves the terminal. Ctrl+Shift+V pastes." }
            }
            div #terminal data-vm=(vm.id) {}
        }
        script type="module" src="/assets/serial.js" {}
    };
    Ok(frame::respond(StatusCode::OK, frame::document(&format!("{} console", vm.name), &body)))
}

/// The graphical console, which fills the window.
pub(super) async fn screen(visit: &Visit<'_>, vm: &str) -> Result<Response<Body>, ApiError> {
    let vm = get(visit, vm).await?;
    let body = html! {
        main.serial {
            .row {
                h1 { "Screen of " a #back href={ "/vms/" (vm.id) } { (vm.name) } }
                a href={ "/vms/" (vm.id) "/console" } { "Serial console" }
                button #keyboard { "Type" }
                button #reset { "Send Ctrl+Alt+Del" }
                button #full { "Full screen" }
                span #line role="status" { "connecting" }
                span.faint { "Ctrl+] leaves the screen." }
            }
            div #terminal data-vm=(vm.id) {}
        }
        script type="module" src="/assets/screen.js" {}
    };
    Ok(frame::respond(StatusCode::OK, frame::document(&format!("{} screen", vm.name), &body)))
}
