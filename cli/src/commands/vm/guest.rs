//! Commands that ask a machine's guest agent.

use std::time::Duration;

use api::{
    client::Client,
    error::ApiError,
    proto::{Guest, Login, SetVmPasswordRequest, Vm, VmRef},
};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::{get, page::describe_with};
use crate::{
    context::{Context, change},
    output,
    wait::{LOOK_EVERY, progress_bar},
};

/// Time that `vm show` waits for the guest. An agent answers in a tenth of it.
const SHOW_WAITS: Duration = Duration::from_secs(2);

#[derive(Serialize)]
struct Shown<'a> {
    #[serde(flatten)]
    vm: &'a Vm,
    guest: Option<&'a Guest>,
}

/// Shows the machine even when its guest or its host is silent.
pub(super) async fn show(vm: String, context: &Context) -> Result<(), ApiError> {
    let vm = get(vm, context.stale, context).await?;
    output::label(context.format, vm.read_at.as_ref());
    let mut guest = None;
    if vm.status == "running" && !context.stale {
        let said = ask(&context.client.clone().with_deadline(SHOW_WAITS), &vm).await;
        guest = Some(said.unwrap_or_else(|_| Guest { reason: "no answer came in time".into(), ..Guest::default() }));
    }
    context.print(&Shown { vm: &vm, guest: guest.as_ref() }, || describe_with(&vm, guest.as_ref()))
}

pub(super) async fn until_it_answers(vm: &Vm, give_up: Instant, context: &Context) -> Result<(), ApiError> {
    let bar = progress_bar().with_prefix(format!("{} running", vm.name)).with_message("waiting for its guest agent");
    bar.set_position(100);
    loop {
        let guest = ask(&context.client, vm).await?;
        if guest.answers {
            return Ok(());
        }
        if Instant::now() >= give_up {
            let (name, reason) = (&vm.name, guest.reason);
            let help = format!("'trefoil vm console {name} --log' shows its boot");
            return Err(ApiError::timeout(format!(
                "{name} runs, but its guest agent has not answered ({reason}); {help}"
            )));
        }
        sleep(LOOK_EVERY).await;
    }
}

pub(super) async fn set_password(vm: String, user: String, context: &Context) -> Result<(), ApiError> {
    let login = change!(context, set_vm_password, SetVmPasswordRequest { tenant: context.tenant.clone(), vm, user })?;
    context.print(&login, || login_text(&login))
}

pub(super) fn login_text(login: &Login) -> String {
    format!("password of {}, shown only now: {}", login.user, login.password)
}

async fn ask(client: &Client, vm: &Vm) -> Result<Guest, ApiError> {
    let body = VmRef { tenant: vm.tenant.clone(), vm: vm.id.clone() };
    client.read(body, |mut stub, request| async move { stub.get_guest(request).await }).await
}
