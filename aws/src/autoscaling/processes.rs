//! Suspends and resumes what a group does by itself.

use api::labels::{Edits, Labeled};

use super::{change, take_group};
use crate::prelude::*;

/// Each process with its native name. One that Trefoil lacks is kept as a hidden label.
const PROCESSES: [(&str, Option<&str>); 9] = [
    ("Launch", Some("launch")),
    ("Terminate", Some("delete")),
    ("AddToLoadBalancer", Some("attach")),
    ("HealthCheck", Some("check")),
    ("ReplaceUnhealthy", Some("replace")),
    ("AlarmNotification", Some("cpu")),
    ("InstanceRefresh", Some("refresh")),
    ("AZRebalance", None),
    ("ScheduledActions", None),
];

pub(super) async fn suspend(cx: &Call) -> Answer {
    set(cx, true).await
}

pub(super) async fn resume(cx: &Call) -> Answer {
    set(cx, false).await
}

async fn set(cx: &Call, suspends: bool) -> Answer {
    let (row, named) = (take_group(cx).await?, cx.texts("ScalingProcesses"));
    if let Some(other) = named.iter().find(|name| PROCESSES.iter().all(|it| it.0 != *name)) {
        return Err(Error::invalid("ScalingProcesses", other, PROCESSES.map(|it| it.0).join(" or ")));
    }
    let (mut request, mut edits) = (proto::ScalingGroupRequest::default(), Edits::default().on(&row.id, ""));
    for (name, native) in PROCESSES.into_iter().filter(|it| named.is_empty() || named.iter().any(|name| name == it.0)) {
        match (native, suspends) {
            (Some(native), true) => request.suspend.push(native.into()),
            (Some(native), false) => request.resume.push(native.into()),
            (None, true) => edits = edits.hidden(name, "suspended"),
            (None, false) => edits = edits.unhide(name),
        }
    }
    change(cx, &row, request, edits).await
}

pub(super) fn suspended(row: &proto::ScalingGroup) -> Value {
    let is_so = |(name, native): &(&str, Option<&str>)| {
        row.labels.hidden(name).is_some() || row.suspended.iter().any(|it| Some(it.as_str()) == *native)
    };
    PROCESSES
        .into_iter()
        .filter(is_so)
        .map(|it| json!({ "ProcessName": it.0, "SuspensionReason": "User suspended" }))
        .collect()
}
