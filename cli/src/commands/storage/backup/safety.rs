//! Waits until a backup, a snapshot or an image of a machine is made and has a copy off its node.

use api::{
    error::{ApiError, ErrorCode},
    proto::{Image, NamedRef, Vm},
    status::ImageSafety,
};
use serde::Serialize;
use tokio::time::Instant;

use crate::{
    context::{Context, read, unless},
    output::printable,
    wait::{Goal, WaitArgs, pause, progress_bar, until_deadline},
};

/// A machine with the copy that was made of it.
#[derive(Serialize)]
pub(in crate::commands) struct Copied {
    #[serde(flatten)]
    pub vm: Vm,
    pub copy: Image,
}

/// Waits until the copy that `asked` has just been asked for has its moment, unless the user declines. Returns `asked`.
///
/// # Errors
/// `failed` when the copy has failed by then.
pub(in crate::commands) async fn until_captured(asked: Vm, wait: &WaitArgs, context: &Context) -> Result<Vm, ApiError> {
    if wait.awaits_moment() {
        let number = asked.backups.as_ref().map_or(0, |it| it.asked);
        until_deadline(context, &asked, Goal::Captured(number, Instant::now()), wait, wait.deadline()).await?;
    }
    Ok(asked)
}

/// Follows the copy that `asked` has just been asked for. `name` is that of a snapshot or an image.
///
/// # Errors
/// `failed` when none is made, and those of [`until_safe`].
pub(in crate::commands) async fn until_copied(
    asked: Vm,
    name: Option<String>,
    wait: &WaitArgs,
    give_up: Instant,
    context: &Context,
) -> Result<Copied, ApiError> {
    let Copied { vm, copy } = until_made(asked, name, wait, give_up, context).await?;
    let copy = until_safe(copy, give_up, context).await?;
    // Read the machine again, because it names its safe backup.
    let body = api::proto::GetVmRequest { tenant: vm.tenant.clone(), vm: vm.id.clone(), stale: false };
    Ok(Copied { vm: unless(ErrorCode::NotFound, read!(context, get_vm, body))?.unwrap_or(vm), copy })
}

/// Works like [`until_copied`], but returns as soon as the copy exists.
pub(in crate::commands) async fn until_made(
    asked: Vm,
    name: Option<String>,
    wait: &WaitArgs,
    give_up: Instant,
    context: &Context,
) -> Result<Copied, ApiError> {
    let before = asked.backups.clone().unwrap_or_default();
    let vm = until_deadline(context, &asked, Goal::BackedUp(before.asked), wait, give_up).await?.unwrap_or(asked);
    let newest = vm.backups.as_ref().map(|backups| backups.newest_image.clone()).unwrap_or_default();
    // A copy ends without an image when its machine is placed anew.
    let is_new = !newest.is_empty() && (newest != before.newest_image || before.answered >= before.asked);
    let image = match name {
        Some(name) => named_copy(&vm, name, context).await?,
        None if is_new => unless(ErrorCode::NotFound, get(&vm.tenant, newest, context).await)?,
        None => None,
    };
    let given_up = || format!("the copy of {} was given up before it was made; the VM is {}", vm.name, vm.status);
    Ok(Copied { copy: image.ok_or_else(|| ErrorCode::Failed.error(given_up()))?, vm })
}

/// Returns when the image has a copy on a second node. In a cloud that keeps only one, it warns and returns at once.
///
/// # Errors
/// `failed` when the second copy cannot be made, `timeout` when it is still under way. The image stays in both cases.
pub(in crate::commands) async fn until_safe(
    mut image: Image,
    give_up: Instant,
    context: &Context,
) -> Result<Image, ApiError> {
    let bar = progress_bar().with_prefix(printable(&image.name).into_owned());
    let began = Instant::now();
    while image.safety() == ImageSafety::Copying && Instant::now() < give_up {
        bar.set_message(printable(&image.safety_reason).into_owned());
        pause(began).await;
        image = get(&image.tenant, image.id.clone(), context).await?;
    }
    bar.finish_and_clear();
    let lacks = |why: &str| format!("'{}' is made, but has no copy on another host: {why}", image.name);
    match image.safety() {
        ImageSafety::Safe => {}
        ImageSafety::Copying => return Err(ApiError::timeout(lacks(&image.safety_reason))),
        ImageSafety::Stuck => return Err(ErrorCode::Failed.error(lacks(&image.safety_reason))),
        _ => eprintln!("warning: {}; it is lost with its host", printable(&lacks(&image.safety_reason))),
    }
    Ok(image)
}

/// Finds a machine's snapshot, whose name other machines may use too, or else an image.
async fn named_copy(vm: &Vm, name: String, context: &Context) -> Result<Option<Image>, ApiError> {
    match unless(ErrorCode::NotFound, get(&vm.tenant, format!("{}/{name}", vm.name), context).await)? {
        Some(snapshot) if snapshot.backup_of == vm.id => Ok(Some(snapshot)),
        _ => unless(ErrorCode::NotFound, get(&vm.tenant, name, context).await),
    }
}

async fn get(tenant: &str, name: String, context: &Context) -> Result<Image, ApiError> {
    read!(context, get_image, NamedRef { tenant: tenant.into(), name, stale: false })
}
