//! A machine's root disk in a storage pool: moves it, and says when it is replaced.

use api::{
    error::{ApiError, ErrorCode},
    proto::{MoveVmDiskRequest, Vm, VmRef},
    status::{VmStatus, VolumeStatus},
};
use clap::Args;

use super::{SetAsideArgs, Target};
use crate::{
    context::{Context, change},
    wait::{Goal, WaitArgs, note, until},
};

#[derive(Debug, Args)]
pub struct MoveArgs {
    #[command(flatten)]
    target: Target,
    /// Storage pool; 'local' is the VM's host
    #[arg(required_unless_present = "cancel")]
    pool: Option<String>,
    #[command(flatten)]
    live: LiveMoveArgs,
    #[command(flatten)]
    set_aside: SetAsideArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

/// The options of a move while the VM runs.
#[derive(Debug, Args)]
pub struct LiveMoveArgs {
    /// Limit on the bytes that are copied each second while the VM runs, such as 100MiB [default: none]
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    pub rate: Option<u64>,
    /// Give up the move that is under way while the VM runs; the disks stay where they were
    #[arg(long, conflicts_with_all = ["pool", "rate"])]
    cancel: bool,
}

fn rate(text: &str) -> Result<u64, String> {
    crate::quantity::size(text.trim().trim_end_matches("/s"))
}

pub(in crate::commands) async fn cancel_move(vm: String, context: &Context) -> Result<(), ApiError> {
    let vm = change!(context, cancel_vm_disk_move, VmRef { tenant: context.tenant.clone(), vm })?;
    context.print(&vm, || format!("the disks of {} stay where they were", vm.name))
}

pub(super) async fn move_disk(args: MoveArgs, context: &Context) -> Result<(), ApiError> {
    let Some(pool) = args.pool else { return cancel_move(args.target.vm, context).await };
    // A VM that runs sets no disk aside.
    let running =
        super::get(args.target.vm.clone(), false, context).await.ok().filter(|vm| vm.status() != VmStatus::Stopped);
    let before =
        if running.is_some() { running } else { args.set_aside.announce_for(&args.target.vm, context).await? };
    let (tenant, rate_bytes) = (context.tenant.clone(), args.live.rate.unwrap_or(0));
    let body = MoveVmDiskRequest { tenant, vm: args.target.vm, storage_pool: pool.clone(), rate_bytes };
    let asked = change!(context, move_vm_disk, body)?;
    if pool == "local" && before.as_ref().and_then(Vm::root_volume).is_some_and(|root| !root.ends_with_vm) {
        note(context, "--keep-root ends here: from now on its root disk is deleted with it, also after a move back");
    }
    // A backup that equals the disks makes the machine change its pool at once.
    let is_switched = before.as_ref().is_some_and(|before| before.storage_pool != asked.storage_pool);
    let to = match asked.moves_disk_to.as_str() {
        "" if is_switched => asked.storage_pool.clone(),
        "" => pool,
        to => to.into(),
    };
    if !args.wait.wanted(context) {
        return context.print(&asked, || format!("the root disk of {} is being moved to {to}", asked.name));
    }
    let is_live = asked.migration.is_some();
    let vm = until(context, &asked, Goal::DiskMoved, &args.wait).await?.unwrap_or(asked);
    if let Some(why) = failure(&vm, &to, is_live) {
        return Err(ErrorCode::Failed.error(why));
    }
    if let Some(before) = &before {
        tell_consequences(before, &vm, context);
    }
    context.print(&vm, || format!("the root disk of {} is in {}", vm.name, vm.storage_pool))
}

fn tell_consequences(before: &Vm, now: &Vm, context: &Context) {
    let name = &now.name;
    if before.set_aside != now.set_aside {
        note(context, &format!("its former disks are set aside: 'trefoil vm delete-set-aside {name}' frees them"));
    }
    if before.root_volume().is_some_and(|root| !root.ends_with_vm) {
        tell_left_behind(Some(before), now, context);
    }
    if before.recovery != now.recovery {
        let why =
            if now.has_own_disks() { "its disk is lost with its host" } else { "all its disks are in shared pools" };
        note(context, &format!("its recovery is now {}, because {why}", now.recovery));
    } else if now.loses_nothing && !["available", "exclusive"].contains(&now.recovery.as_str()) {
        note(context, &format!("it still waits for a lost host: 'trefoil vm recovery {name} available' changes that"));
    }
}

/// Says why the disk is not in the pool `to`.
fn failure(vm: &Vm, to: &str, is_live: bool) -> Option<String> {
    let reason = if is_live { &vm.move_failure } else { vm.backups.as_ref().map_or("", |backups| &backups.reason) };
    let (name, why) = (&vm.name, if reason.is_empty() { "the move was given up" } else { reason });
    match () {
        () if vm.storage_pool != to => Some(format!("the root disk of {name} is still in {}: {why}", vm.storage_pool)),
        () if vm.disks.iter().any(|disk| !disk.imported_from.is_empty()) => {
            Some(format!("{name} still depends on its old files: {why}"))
        }
        () if to != "local" && vm.has_own_disks() && !reason.is_empty() => {
            Some(format!("the data disks of {name} are still on its host: {why}"))
        }
        () => None,
    }
}

/// Says that a root volume which the machine no longer has is still there, and still billed.
pub(in crate::commands) fn tell_left_behind(before: Option<&Vm>, now: &Vm, context: &Context) {
    let is_replaced = |id: &str| now.root_volume().is_none_or(|root| root.id != id);
    if let Some(old) =
        before.and_then(Vm::root_volume).filter(|old| old.status() == VolumeStatus::Attached && is_replaced(&old.id))
    {
        note(
            context,
            &format!("its former root volume stays, detached: 'trefoil volume delete {}' frees it", old.name),
        );
    }
}

#[cfg(test)]
mod tests {
    use api::proto::{VmBackups, VmDisk};

    use super::*;

    #[test]
    fn a_disk_that_stays_in_its_pool_was_not_moved() {
        let backups = Some(VmBackups { reason: "no space".into(), ..VmBackups::default() });
        let vm = Vm { name: "web".into(), storage_pool: "local".into(), backups, ..Vm::default() };
        assert_eq!(failure(&vm, "fast", false).unwrap(), "the root disk of web is still in local: no space");
        assert_eq!(failure(&vm, "local", false), None);
        let disks = vec![VmDisk { imported_from: "web-flat.vmdk".into(), ..VmDisk::default() }];
        let imported = Vm { storage_pool: "nas".into(), disks, ..vm };
        assert_eq!(failure(&imported, "nas", false).unwrap(), "web still depends on its old files: no space");
        assert_eq!(
            failure(&imported, "nas", true).unwrap(),
            "web still depends on its old files: the move was given up"
        );
    }
}
