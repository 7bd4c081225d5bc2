//! Pages of images and backups.

use api::{error::ApiError, proto, size_text};
use maud::{Markup, html};

use super::{
    Page, Visit, form,
    visit::{ROWS, Rows},
    vm_settings, vms,
    widget::{health, owner, pager, status, table, time},
};

/// Reads up to `most` images that match a filter. The API lists images and backups together.
pub(super) async fn fitting(
    visit: &Visit<'_>,
    most: usize,
    fits: impl Fn(&proto::Image) -> bool,
) -> Result<Rows<proto::Image>, ApiError> {
    let ask = |after, _| proto::ListRequest { after, limit: 1000, ..visit.listing() };
    let split = |page: proto::ListImagesReply| (page.images.into_iter().filter(&fits).collect(), page.next);
    let (mut images, mut next) = visit.rows("ListImages", most, ask, split).await?;
    if images.len() > most {
        images.truncate(most);
        next = images[most - 1].id.clone();
    }
    Ok((images, next))
}

/// Returns whether the image is a backup or a snapshot of a machine, or a backup of a volume.
pub(super) fn is_backup(image: &proto::Image) -> bool {
    !image.backup_of.is_empty() || !image.backup_of_volume.is_empty()
}

pub(super) async fn images(visit: &Visit<'_>) -> Result<Page, ApiError> {
    let (images, next) = fitting(visit, ROWS, |image| !is_backup(image)).await?;
    let rows = html! { @for image in &images {
        tr id=(image.id) {
            td { (image.name) (owner(visit, &image.tenant)) }
            td.number { (size_text(image.size_bytes)) }
            td.number { (size_text(image.virtual_bytes)) }
            td { (health(&image.health)) }
            td { (image.replicas.join(", ")) }
            td { (time(image.created_at_millis)) }
            td { a href=(visit.link(&format!("/vms?image={}/{}", image.tenant, image.name))) { "Machines" span.unseen { " made from " (image.name) } } }
            td { @if visit.may_change() && visit.tenant().is_none_or(|own| own == image.tenant) { .row {
                (download(image))
                (form::delete(visit, &image.id, &image.name, &format!("DeleteImage?name={}", image.id)))
            } } }
        }
    } };
    let body = html! {
        @if visit.may_change() { (upload(visit)) }
        (table("images", &["Name", ">File", ">Disk", "Health", "Copies on", "Imported", "Used by", "Actions"], rows))
        (pager(visit, &next))
    };
    Ok(Page::new("Images", body).watching("image").command("image list"))
}

/// Draws the form that `upload.js` sends.
fn upload(visit: &Visit) -> Markup {
    let form = form::Form::new(visit, "upload");
    html! {
        details.fold #upload-fold {
            summary { "Upload an image" }
            p { "A qcow2 file or a raw disk. " code { "trefoil image import" } " also converts other formats, and needs no JavaScript." }
            form #upload {
                (form.tenant())
                .field { label for="upload-file" { "File" } input #upload-file type="file" required; }
                (form.text("name", "Name", "", "Lower-case letters, digits, dots and dashes."))
                (form.choice("firmware", "Firmware", "", [("bios", "BIOS"), ("uefi", "UEFI")]))
                p #upload-status role="status" {}
                button.primary { "Upload" }
            }
        }
        script defer src="/assets/blake3.js" {}
        script type="module" src="/assets/upload.js" {}
    }
}

fn download(image: &proto::Image) -> Markup {
    html! { a.button href={ "/v1/images/" (image.id) "/bytes" } { "Download" span.unseen { " " (image.name) } } }
}

pub(super) async fn backups(visit: &Visit<'_>) -> Result<Page, ApiError> {
    let of = visit.asked("of");
    let fits = |image: &proto::Image| is_backup(image) && ["", &image.backup_of, &image.backup_of_volume].contains(&of);
    let (backups, next) = fitting(visit, ROWS, fits).await?;
    // Backups outlive their machine.
    let vm = if of.is_empty() { None } else { vms::get(visit, of).await.ok() };
    // A machine with a root volume cannot be reverted.
    let revertible = vm.as_ref().filter(|vm| vm.root_volume().is_none());
    let rows = html! { @for backup in &backups {
        tr id=(backup.id) {
            td { (backup.name) (owner(visit, &backup.tenant)) }
            td {
                @if backup.snapshot { "snapshot" } @else { "backup" }
                @if !backup.backup_of_name.is_empty() { " of " (backup.backup_of_name) }
                @if !backup.backup_of_volume.is_empty() { " of volume " (backup.backup_of_volume_name) }
                @if backup.has_memory { small { "with memory" } }
            }
            td { (time(backup.taken_at_millis)) }
            td.number { (size_text(backup.size_bytes)) small { @if backup.parent.is_empty() { "full" } @else { "incremental" } } }
            td { (health(&backup.health)) }
            td { (backup.replicas.join(", ")) }
            td {
                @if backup.rehearsal.is_some() { (status("booting")) }
                @else if let Some(last) = &backup.rehearsed { (status(&last.verdict)) small { (last.reason) } }
                @else { "never" }
            }
            td { @if visit.may_change() { .row {
                @let restore = if backup.backup_of.is_empty() {
                    format!("/volumes/new?tenant={}&image={}", backup.tenant, backup.id)
                } else {
                    format!("/vms/new?tenant={}&image={}&like={}", backup.tenant, backup.name, backup.backup_of)
                };
                a.button href=(restore) { "Restore as new" span.unseen { " " (backup.name) } }
                @if backup.parent.is_empty() { (download(backup)) }
                @if !backup.backup_of.is_empty() { (form::button("Rehearse", &backup.name, &format!("RehearseBackup?name={}", backup.id))) }
                @if backup.snapshot { (revert(visit, backup, revertible)) }
                (form::delete(visit, &backup.id, &backup.name, &format!("DeleteImage?name={}", backup.id)))
            } } }
        }
    } };
    let body = html! {
        p { "Back a machine or a volume up on its own page. A rehearsal boots a machine's backup without a network, to see that it works." }
        @if let Some(vm) = revertible.filter(|_| visit.may_change() && backups.iter().any(|backup| backup.snapshot)) {
            (vm_settings::power(vm, "A machine is reverted to a snapshot while it is stopped."))
        }
        (table("backups", &["Name", "Kind", "Taken", ">Size", "Health", "Copies on", "Rehearsed", "Actions"], rows))
        (pager(visit, &next))
    };
    let title = vm.as_ref().map_or_else(|| "Backups".into(), |vm| format!("{}: backups and snapshots", vm.name));
    let watched = vm.map_or_else(|| "image".into(), |vm| format!("image {}", vm.id));
    Ok(Page::new(&title, body).watching(&watched).command("backup list"))
}

/// Renders the form that reverts a machine to a snapshot. The list of all backups instead links to the machine's own list, which
/// has the machine's name and status.
fn revert(visit: &Visit, snapshot: &proto::Image, vm: Option<&proto::Vm>) -> Markup {
    html! {
        @if let Some(vm) = vm {
            @let action = format!("RevertVm?vm={0}&snapshot={1}&discard_changes=true&_then=/vms/{0}", vm.id, snapshot.id);
            @let warning = "What is on its disks now is lost, unless another snapshot or a backup has it. \
                They count against the quota until you delete its former disks; the oldest of four is deleted.";
            (form::Form::new(visit, &format!("revert-{}", snapshot.id))
                .confirmed("Revert", &vm.name, warning, &format!("Revert to {}", snapshot.name), &action))
        } @else if visit.asked("of").is_empty() {
            a.button href=(visit.here_with("of", &snapshot.backup_of)) { "Revert" span.unseen { " to " (snapshot.name) } }
        }
    }
}
