//! `trefoil backup`: copies of machines' disks, and machines restored from them. A backup is an ordinary image, so `trefoil
//! image` also shows, deletes and (for a full backup) exports it.

use std::time::Duration;

use api::{
    error::ApiError,
    proto::{BackUpVmRequest, GetVmRequest, Image, RehearseBackupRequest, Rehearsed, SetVmBackupRequest, Vm},
};
use clap::Subcommand;
use tokio::time::{Instant, sleep};

use super::vm::{CreateArgs, create};
use crate::{
    context::{Context, all_pages, change, read, unless},
    moment::moment_text,
    output::{self, Rows, printable},
    quantity::{duration, duration_text, size_text},
    wait::{Goal, LOOK_EVERY, WaitArgs, note, progress_bar, until_deadline},
};

pub(super) use safety::{until_copied, until_safe};

mod safety;

#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Backs up a machine's disks into an image while it runs; copies only the changes since its last backup, if they are known
    ///
    /// The backup has the root disk and the data disks; 'volume backup' copies the machine's other volumes.
    ///
    /// A wait ends when the backup has a copy on another node, or says why it has none. If the machine's schedule has --keep, the
    /// oldest backup beyond that number is then deleted; 'snapshot create' makes a copy that deletes none.
    #[command(after_help = "Examples:\n  trefoil backup create web\n  trefoil backup create web --full")]
    Create {
        /// Name or id of the machine
        vm: String,
        /// Full backup: the whole disk, independent of earlier backups
        #[arg(long)]
        full: bool,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Lists backups of machines and volumes; 'trefoil image delete' deletes one
    #[command(after_help = "Example:\n  trefoil backup list --vm web")]
    List {
        /// Only backups of this machine, name or id
        #[arg(long)]
        vm: Option<String>,
        /// Only backups of this volume, name or id
        #[arg(long, conflicts_with = "vm")]
        volume: Option<String>,
    },
    /// Makes a new machine from a backup; the old one stays as it is
    #[command(after_help = "Example:\n  trefoil backup restore backup-vm-3-12 web2 --flavor normal --network blue")]
    Restore {
        /// Name or id of the backup
        backup: String,
        #[command(flatten)]
        machine: Box<CreateArgs>,
    },
    /// Test-boots a backup in isolation, reports whether it came up, and removes the copy
    ///
    /// The guest has no network and costs nothing. It has come up when its guest agent answers, when its console asks for a
    /// login, or when its console prints the text of --expect. When none of these is seen in time, the verdict is 'unknown'.
    #[command(
        after_help = "Examples:\n  trefoil backup rehearse web\n  trefoil backup rehearse backup-vm-3-12 --expect 'database is up' --within 10m\n  trefoil backup rehearse web --abort"
    )]
    Rehearse {
        /// Backup, or machine whose newest backup is tested
        backup: String,
        /// Time limit for the machine to come up, 10s to 1h
        #[arg(long, value_name = "TIME", value_parser = duration, default_value = api::defaults::text(api::defaults::REHEARSAL_MILLIS))]
        within: Duration,
        /// Text that the console prints when the machine has come up
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        expect: String,
        /// Abort the rehearsal that is under way
        #[arg(long, conflicts_with_all = ["within", "expect"])]
        abort: bool,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Sets how often a machine is backed up, how many backups are kept, and how many of them are full
    ///
    /// Backups beyond --keep are deleted, at once and after each new one; --keep 0 deletes none. Snapshots stay.
    /// What is left out stays as it is. The defaults are those of a new machine.
    #[command(
        after_help = "Example:\n  trefoil backup schedule web --every 24h --keep 7 --full-every 7\n  trefoil backup schedule web --off"
    )]
    Schedule {
        /// Name or id of the machine
        vm: String,
        /// Interval between backups, such as 6h
        #[arg(long, value_name = "TIME", value_parser = duration, required_unless_present_any = ["off", "keep", "full_every"], conflicts_with = "off")]
        every: Option<Duration>,
        /// Number of newest backups to keep, plus the backups that they build on; only backups on another node count; 0 keeps all
        /// [default: 0]
        #[arg(long)]
        keep: Option<u32>,
        /// Make every Nth backup a full one, 1 to 32; 0: use the setting backup-full-every [default: 0]
        #[arg(long, value_name = "N")]
        full_every: Option<u32>,
        /// Turn scheduled backups off
        #[arg(long)]
        off: bool,
    },
}

pub async fn run(command: BackupCommand, context: &Context) -> Result<(), ApiError> {
    let tenant = context.tenant.clone();
    match command {
        BackupCommand::Create { vm, full, wait } => back_up(vm, full, &wait, context).await,
        BackupCommand::List { vm, volume } => {
            let mut images = backups(vm, context).await?;
            if let Some(volume) = volume {
                images = of_volume(images, volume, context).await?;
            }
            context.print(&images, || table(&images).render(None))
        }
        BackupCommand::Restore { backup, machine } => create(backup, *machine, context).await,
        BackupCommand::Rehearse { backup, abort: true, .. } => {
            let image = change!(context, end_rehearsal, context.named(backup))?;
            context.print(&image, || format!("the rehearsal of {} is ended", image.name))
        }
        BackupCommand::Rehearse { backup, within, expect, abort: false, wait } => {
            let limit_millis = u64::try_from(within.as_millis()).unwrap_or(u64::MAX);
            let body = RehearseBackupRequest { tenant, name: backup, limit_millis, expect };
            let image = change!(context, rehearse_backup, body)?;
            let image = if wait.wanted(context) { rehearsed(image, &wait, context).await? } else { image };
            context.print(&image, || format!("{}: {}", image.name, rehearsal(&image)))
        }
        BackupCommand::Schedule { vm, every, keep, full_every, off } => {
            let every = every.map(super::token::millis).or(off.then_some(0));
            let omitted =
                [("every_millis", every.is_none()), ("keep", keep.is_none()), ("full_every", full_every.is_none())];
            let asked = GetVmRequest { tenant: tenant.clone(), vm: vm.clone(), stale: false };
            let old = read!(context, get_vm, asked)?.backups.unwrap_or_default();
            let before = names_if(keep.unwrap_or(old.keep) > 0, &vm, context).await?;
            let body = SetVmBackupRequest {
                tenant,
                vm,
                every_millis: every.unwrap_or(old.every_millis),
                keep: keep.unwrap_or(old.keep),
                full_every: full_every.unwrap_or(old.full_every),
            };
            let vm = change!(context.omitting(&omitted), set_vm_backup, body)?;
            tell_deleted(&before, &vm, context).await?;
            if every.is_some_and(|every| every > 0) {
                tell_left_out(&vm, context);
            }
            context.print(&vm, || match vm.backups.as_ref().map_or(0, |backups| backups.every_millis) {
                0 => format!("{} is backed up on demand only", vm.name),
                _ => {
                    let due = vm.backups.as_ref().map_or(0, |backups| backups.due_at_millis);
                    format!("{} is backed up next at {}", vm.name, moment_text(due))
                }
            })
        }
    }
}

async fn back_up(name: String, full: bool, wait: &WaitArgs, context: &Context) -> Result<(), ApiError> {
    let body = BackUpVmRequest { tenant: context.tenant.clone(), vm: name.clone(), full };
    if !wait.wanted(context) {
        let vm = change!(context, back_up_vm, body)?;
        if let Some(backups) = vm.backups.as_ref().filter(|backups| backups.keep > 0) {
            note(
                context,
                &format!("{} keeps {} backups; older ones are deleted when this one is safe", vm.name, backups.keep),
            );
        }
        tell_left_out(&vm, context);
        let said = format!("a backup of {0} is being made: 'trefoil backup list --vm {0}' shows it", vm.name);
        return context.print(&vm, || said);
    }
    let give_up = wait.deadline();
    let vm = read!(context, get_vm, GetVmRequest { tenant: context.tenant.clone(), vm: name, stale: false })?;
    let state = vm.backups.clone().unwrap_or_default();
    // A request joins a copy that is under way, which lacks what was written since it began. Its failure is not this backup's.
    if state.answered < state.asked && !full {
        unless("failed", until_deadline(context, &vm, Goal::BackedUp(state.asked), wait, give_up).await)?;
    }
    let before = names_if(state.keep > 0, &vm.id, context).await?;
    let copied = until_copied(change!(context, back_up_vm, body)?, None, wait, give_up, context).await?;
    tell_deleted(&before, &copied.vm, context).await?;
    tell_left_out(&copied.vm, context);
    context.print(&copied, || match &copied.copy {
        Some(copy) => format!("a backup of {} is made: {} on {}", vm.name, copy.name, copy.replicas.join(", ")),
        None => format!(
            "a backup of {0} is made; 'trefoil backup list --vm {0}' shows whether it has a second copy",
            vm.name
        ),
    })
}

/// Says which volumes a machine's backups and snapshots lack.
pub(super) fn tell_left_out(vm: &Vm, context: &Context) {
    let names: Vec<&str> = vm.data_volumes().map(|volume| volume.name.as_str()).collect();
    if !names.is_empty() {
        let names = names.join(", ");
        note(
            context,
            &format!("a copy of {} lacks these volumes: {names}; 'trefoil volume backup' copies one", vm.name),
        );
    }
}

/// Lists the names of a machine's backups if retention may delete some, and if there is a person to tell.
async fn names_if(may_delete: bool, vm: &str, context: &Context) -> Result<Vec<String>, ApiError> {
    if !may_delete || context.format != output::Format::Table {
        return Ok(Vec::new());
    }
    Ok(backups(Some(vm.into()), context).await?.into_iter().map(|image| image.name).collect())
}

/// Says which of the backups from `before` retention has deleted.
async fn tell_deleted(before: &[String], vm: &Vm, context: &Context) -> Result<(), ApiError> {
    let left = names_if(!before.is_empty(), &vm.id, context).await?;
    let gone: Vec<&str> = before.iter().filter(|name| !left.contains(name)).map(String::as_str).collect();
    if !gone.is_empty() {
        let keep = vm.backups.as_ref().map_or(0, |backups| backups.keep);
        note(
            context,
            &format!("deleted {}, because {} has --keep {keep}; --keep 0 keeps all", gone.join(", "), vm.name),
        );
    }
    Ok(())
}

/// Waits for the verdict of the rehearsal.
///
/// # Errors
/// `failed` when it does not boot, `inconclusive` when that is not known, `timeout` when it is still under way.
async fn rehearsed(begun: Image, wait: &WaitArgs, context: &Context) -> Result<Image, ApiError> {
    let give_up = wait.deadline();
    let bar = progress_bar();
    loop {
        let image = read!(context, get_image, context.named(begun.id.clone()))?;
        bar.set_prefix(printable(&image.name).into_owned());
        bar.set_message(printable(&rehearsal(&image)).into_owned());
        if image.rehearsal.is_none() {
            bar.finish_and_clear();
            return verdict(&begun, image);
        }
        if Instant::now() >= give_up {
            bar.finish_and_clear();
            return Err(ApiError::timeout(format!("{}: {}", image.name, rehearsal(&image))));
        }
        sleep(LOOK_EVERY).await;
    }
}

fn verdict(begun: &Image, image: Image) -> Result<Image, ApiError> {
    let told = image.rehearsed.as_ref().filter(|_| image.rehearsed != begun.rehearsed);
    let Some(told) = told else {
        return Err(ApiError::new("inconclusive", format!("the rehearsal of {} was ended", image.name)));
    };
    let code = match told.verdict.as_str() {
        "ok" => return Ok(image),
        "failed" => "failed",
        _ => "inconclusive",
    };
    Err(ApiError::new(code, format!("{}: {}", image.name, rehearsal(&image))))
}

/// Describes the state of the rehearsal: waiting, under way, or its last outcome.
fn rehearsal(image: &Image) -> String {
    match (&image.rehearsal, &image.rehearsed) {
        (Some(rehearsal), _) if rehearsal.node.is_empty() => "waits for a node".into(),
        (Some(rehearsal), _) => format!("under way on {}", rehearsal.node),
        (None, Some(last)) => outcome(last),
        (None, None) => "never".into(),
    }
}

/// Describes the rehearsal in a table row, without the reason: `vm show` and JSON have it.
fn in_short(image: &Image) -> String {
    match &image.rehearsed {
        Some(last) if image.rehearsal.is_none() => format!("{} at {}", last.verdict, moment_text(last.at_millis)),
        _ if !image.backup_of_volume.is_empty() => "-".into(),
        _ => rehearsal(image),
    }
}

/// Formats the outcome of a rehearsal: `ok at 2026-11-22 21:00:00 after 12s: its guest agent answered`.
pub(super) fn outcome(last: &Rehearsed) -> String {
    let took =
        if last.took_millis == 0 { String::new() } else { format!(" after {}", duration_text(last.took_millis)) };
    format!("{} at {}{took}: {}", last.verdict, moment_text(last.at_millis), last.reason)
}

/// Lists the backups of one machine, or of all machines and volumes. Machines' snapshots are included.
pub(super) async fn backups(vm: Option<String>, context: &Context) -> Result<Vec<Image>, ApiError> {
    let of = match vm {
        // Backups outlive their machine, so an id is not looked up.
        Some(id) if id.parse::<api::VmId>().is_ok() => Some(id),
        Some(vm) => {
            let body = GetVmRequest { tenant: context.tenant.clone(), vm, stale: context.stale };
            Some(read!(context, get_vm, body)?.id)
        }
        None => None,
    };
    let mut read_at = None;
    let mut images = all_pages(async |after| {
        let page = read!(context, list_images, context.page(after))?;
        read_at = page.read_at;
        Ok((page.images, page.next))
    })
    .await?;
    images.retain(|image| match &of {
        Some(vm) => *vm == image.backup_of,
        None => !(image.backup_of.is_empty() && image.backup_of_volume.is_empty()),
    });
    if let Some(vm) = of.filter(|_| images.is_empty()) {
        must_have_existed(vm, context).await?;
    }
    output::label(context.format, read_at.as_ref());
    Ok(images)
}

/// Keeps the backups of one volume. They outlive it, so an id that has backups is not looked up.
async fn of_volume(mut images: Vec<Image>, volume: String, context: &Context) -> Result<Vec<Image>, ApiError> {
    let id = match volume.parse::<api::VolumeId>() {
        Ok(_) if images.iter().any(|image| image.backup_of_volume == volume) => volume,
        _ => read!(context, get_volume, context.named(volume))?.id,
    };
    images.retain(|image| image.backup_of_volume == id);
    Ok(images)
}

/// Fails for the id of a machine that is neither there nor in the history.
pub(super) async fn must_have_existed(vm: String, context: &Context) -> Result<(), ApiError> {
    let tenant = context.tenant.clone();
    let asked = GetVmRequest { tenant: tenant.clone(), vm: vm.clone(), stale: context.stale };
    match read!(context, get_vm, asked) {
        // The history is read only in the present, and with a majority.
        Err(error) if error.code == "not-found" && !context.stale && !context.is_past => {
            read!(context, get_vm_history, api::proto::VmRef { tenant, vm }).map(drop)
        }
        found => found.map(drop),
    }
}

/// Returns the name of a backup's machine or volume, or its id once it is deleted.
pub(super) fn origin(image: &Image) -> String {
    let named = |name: &String, id: &String| if name.is_empty() { id.clone() } else { name.clone() };
    match image.backup_of_volume.is_empty() {
        true => named(&image.backup_of_name, &image.backup_of),
        false => format!("volume {}", named(&image.backup_of_volume_name, &image.backup_of_volume)),
    }
}

/// Formats a backup's chain: `full`, or `3 on backup-vm-3-11, 120 MiB` (chain length, parent, and size of the whole chain).
fn chain(image: &Image) -> String {
    match image.parent.as_str() {
        "" if image.snapshot => "snapshot".into(),
        "" => "full".into(),
        parent => format!("{} on {parent}, {}", image.chain_length, size_text(image.chain_bytes)),
    }
}

fn table(images: &[Image]) -> Rows {
    let row = |image: &Image| {
        vec![
            image.name.clone(),
            origin(image),
            moment_text(image.taken_at_millis),
            image.consistency.clone(),
            size_text(image.size_bytes),
            chain(image),
            format!("{}/{}", image.replicas.len(), image.wanted_replicas),
            image.replicas.join(" "),
            in_short(image),
            crate::output::health(&image.health),
        ]
    };
    let header =
        &["BACKUP", "OF", "TAKEN AT", "CONSISTENCY", ">SIZE", "CHAIN", ">COPIES", "NODES", "REHEARSED", "HEALTH"];
    Rows::new(header, images.iter().map(row)).of_tenants(images.iter().map(|image| image.tenant.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_reads_well_as_a_row() {
        let image = Image {
            name: "backup-vm-3-12".into(),
            backup_of: "vm-3".into(),
            consistency: "frozen".into(),
            size_bytes: 1 << 30,
            wanted_replicas: 2,
            replicas: vec!["h1".into()],
            ..Image::default()
        };
        let text = table(&[image]).render(None);
        assert!(text.contains("backup-vm-3-12") && text.contains("vm-3") && text.contains("1/2"), "{text}");
        assert!(text.contains("never") && text.contains("full"), "{text}");
    }

    #[test]
    fn an_increment_tells_what_it_stands_on_and_what_all_of_it_takes() {
        let parent = "backup-vm-3-12".into();
        let image = Image { parent, chain_length: 3, chain_bytes: 1 << 30, size_bytes: 1 << 20, ..Image::default() };
        assert_eq!(chain(&image), format!("3 on backup-vm-3-12, {}", size_text(1 << 30)));
        assert_eq!(chain(&Image { chain_length: 1, chain_bytes: 1 << 30, ..Image::default() }), "full");
    }

    #[test]
    fn a_verdict_is_told_and_an_older_one_is_not_taken_for_it() {
        let told = |verdict: &str, at_millis| {
            let reason = "its guest agent answered".into();
            Some(Rehearsed { verdict: verdict.into(), at_millis, took_millis: 12_000, reason })
        };
        let image = |rehearsed| Image { name: "backup-vm-3-12".into(), rehearsed, ..Image::default() };
        let begun = image(told("ok", 1000));
        assert_eq!(verdict(&begun, image(told("ok", 2000))), Ok(image(told("ok", 2000))));
        let code = |rehearsed| verdict(&begun, image(rehearsed)).unwrap_err().code;
        assert_eq!(code(told("failed", 2000)), "failed");
        assert_eq!(code(told("unknown", 2000)), "inconclusive");
        assert_eq!(code(told("ok", 1000)), "inconclusive", "somebody ended it");
        let text = rehearsal(&begun);
        assert!(
            text.starts_with("ok at 1970-01-01") && text.ends_with(" after 12s: its guest agent answered"),
            "{text}"
        );
        let under_way = |node: &str| Some(api::proto::Rehearsal { node: node.into(), ..Default::default() });
        assert_eq!(rehearsal(&Image { rehearsal: under_way("h2"), ..begun.clone() }), "under way on h2");
        assert_eq!(rehearsal(&Image { rehearsal: under_way(""), ..begun.clone() }), "waits for a node");
    }
}
