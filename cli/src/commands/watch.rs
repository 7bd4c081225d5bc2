//! `trefoil watch`: prints one line per change, and continues at another controller when its controller goes down.

use std::{ops::ControlFlow, time::Duration};

use api::{
    error::ApiError,
    proto::{WatchEvent, WatchReply},
};
use clap::Args;
use serde_json::json;

use crate::{
    context::Context,
    output::{self, Format, printable},
};

#[derive(Debug, Args)]
pub struct WatchArgs {
    /// Start after this log index: the `read_at` of an answer, or the last index that a watch printed
    #[arg(long, value_name = "REVISION")]
    after: Option<u64>,
    /// End once all changes up to this log index are printed
    #[arg(long, value_name = "REVISION")]
    until: Option<u64>,
}

pub const EXAMPLE: &str = "Example:\n  trefoil watch --output json\n  trefoil watch --after 4711";

/// Pause before the watch is opened again, about the length of an election.
const PAUSE: Duration = Duration::from_millis(200);

/// Prints changes as they happen.
///
/// # Errors
/// What a controller refused; `compacted` when the changes after that index are not kept any more.
pub async fn run(args: WatchArgs, context: &Context) -> Result<(), ApiError> {
    follow(context, args.after, async |reply| {
        tell(context.format, reply)?;
        let ends = args.until.is_some_and(|until| reply.revision >= until);
        Ok(if ends { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })
    .await
}

/// Hands the changes after a log index over until `take` has enough, and resumes the watch after a retryable error.
pub(super) async fn follow(
    context: &Context,
    mut after: Option<u64>,
    mut take: impl AsyncFnMut(&WatchReply) -> Result<ControlFlow<()>, ApiError>,
) -> Result<(), ApiError> {
    loop {
        let mut watch = context.client.watch(&context.tenant, after).await?;
        let error = loop {
            let reply = match watch.next().await {
                Ok(reply) => reply,
                Err(error) => break error,
            };
            match take(&reply).await {
                Ok(ControlFlow::Continue(())) => after = Some(reply.revision),
                Ok(ControlFlow::Break(())) => return Ok(()),
                Err(error) => break error,
            }
        };
        if !error.is_retryable() {
            return Err(error);
        }
        tracing::debug!(%error, after, "the watch goes on at another controller");
        tokio::time::sleep(PAUSE).await;
    }
}

/// Prints the changes. In JSON their revision follows, so that a program can continue from there.
fn tell(format: Format, reply: &WatchReply) -> Result<(), ApiError> {
    let lines = reply.events.iter().map(|event| line(format, event));
    let mark = (format == Format::Json).then(|| json!({ "told": reply.revision }).to_string());
    let text: String = lines.chain(mark).map(|line| line + "\n").collect();
    output::write(text.as_bytes())
}

fn line(format: Format, event: &WatchEvent) -> String {
    match format {
        Format::Json => json!({
            "revision": event.revision,
            "kind": event.kind,
            "id": event.id,
            "tenant": event.tenant,
            "present": event.present,
        })
        .to_string(),
        Format::Table => {
            let what = if event.present { "changed" } else { "gone" };
            let of = if event.tenant.is_empty() { String::new() } else { format!("  of {}", event.tenant) };
            printable(&format!("{:>8}  {} {}  {what}{of}", event.revision, event.kind, event.id)).into_owned()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_a_line() {
        let event =
            WatchEvent { revision: 7, kind: "vm".into(), id: "vm-1".into(), tenant: "tenant-2".into(), present: false };
        assert_eq!(line(Format::Table, &event), "       7  vm vm-1  gone  of tenant-2");
        let json = r#"{"id":"vm-1","kind":"vm","present":false,"revision":7,"tenant":"tenant-2"}"#;
        assert_eq!(line(Format::Json, &event), json);
    }
}
