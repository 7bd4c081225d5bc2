//! Starts, stops, reboots and terminates instances. All are checked first, and then each machine's change is one log entry.

use api::defaults::GRACE_MILLIS;

use super::{described::state_of, is_terminated, must_be, must_be_alive, take_some};
use crate::prelude::*;

pub(super) async fn start(cx: &Call) -> Answer {
    Ok(json!({ "StartingInstances": set_power(cx, "running", 0).await? }))
}

pub(super) async fn stop(cx: &Call) -> Answer {
    cx.only("Hibernate", "false")?;
    // A guest that does not shut down in time is always switched off.
    cx.flag("Force");
    let grace_millis = if cx.flag("SkipOsShutdown") == Some(true) { 0 } else { GRACE_MILLIS };
    Ok(json!({ "StoppingInstances": set_power(cx, "stopped", grace_millis).await? }))
}

async fn set_power(cx: &Call, wanted: &str, grace_millis: u64) -> Result<Vec<Value>> {
    let (rows, mut changes) = (take_some(cx).await?, Vec::new());
    rows.iter().try_for_each(|vm| must_be_alive(cx, vm))?;
    for before in &rows {
        let request = proto::SetVmPowerRequest {
            tenant: cx.tenant(),
            vm: before.id.clone(),
            wanted: wanted.into(),
            grace_millis,
        };
        let after: proto::Vm = cx.change("SetVmPower", request).await.recode("stale", "IncorrectInstanceState")?;
        changes.push(change(cx, before, state_of(&after)));
    }
    Ok(changes)
}

pub(super) async fn reboot(cx: &Call) -> Answer {
    let mut rows = take_some(cx).await?;
    // EC2 ignores terminated instances. One that reboots has what was asked for.
    rows.retain(|vm| !is_terminated(vm) && vm.status != "rebooting");
    rows.iter().try_for_each(|vm| must_be(cx, vm, &["running"]))?;
    for vm in rows {
        let request = proto::RebootVmRequest { tenant: cx.tenant(), vm: vm.id, grace_millis: GRACE_MILLIS };
        cx.change::<proto::Vm>("RebootVm", request).await.recode("stale", "IncorrectInstanceState")?;
    }
    Ok(json!({}))
}

pub(super) async fn terminate(cx: &Call) -> Answer {
    // No guest is waited for, so both are always met.
    cx.flag("Force");
    cx.flag("SkipOsShutdown");
    let (rows, mut changes) = (take_some(cx).await?, Vec::new());
    if let Some(vm) = rows.iter().find(|vm| vm.protected) {
        let id = cx.id(&INSTANCE, &vm.id);
        let why = format!(
            "The instance '{id}' may not be terminated. Set its attribute disableApiTermination to false first."
        );
        return Err(Error::new("OperationNotPermitted", why));
    }
    for before in &rows {
        let mut after = json!({ "Code": 48, "Name": "terminated" });
        if !is_terminated(before) {
            let request = proto::DeleteVmRequest { tenant: cx.tenant(), vm: before.id.clone(), force: false };
            cx.change::<proto::Done>("DeleteVm", request).await.recode("in-use", "OperationNotPermitted").optional()?;
            after = json!({ "Code": 32, "Name": "shutting-down" });
        }
        changes.push(change(cx, before, after));
    }
    Ok(json!({ "TerminatingInstances": changes }))
}

fn change(cx: &Call, before: &proto::Vm, after: Value) -> Value {
    json!({ "InstanceId": cx.id(&INSTANCE, &before.id), "PreviousState": state_of(before), "CurrentState": after })
}
