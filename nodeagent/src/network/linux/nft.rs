//! Sets rules with nft, and reads them back, on the host or in a network's namespace.

use std::process::Stdio;

use tokio::{
    io::AsyncWriteExt,
    process::{Child, Command},
};

use super::{super::Result, failed, namespace::Namespace};

pub use ruleset::Ruleset;

pub mod ruleset;
mod script;

/// What fails when the kernel does not list its rules.
pub const READ: &str = "read the rules back";

pub async fn nft(rules: String) -> Result<()> {
    end_of(command().spawn().map_err(failed("run nft"))?, "run nft", &rules).await
}

/// Sets rules inside a namespace.
pub async fn nft_in(namespace: &Namespace, rules: String) -> Result<()> {
    let what = "run nft in a network's namespace";
    let child = namespace.within(|| command().spawn()).await.flatten().map_err(failed(what))?;
    end_of(child, what, &rules).await
}

/// Returns whether rules that were set on the host are still in force.
pub fn holds(rules: &str) -> Result<bool> {
    Ruleset::open().and_then(|kernel| kernel.holds(rules)).map_err(failed(READ))
}

pub async fn holds_in(namespace: &Namespace, rules: String) -> Result<bool> {
    namespace.within(move || holds(&rules)).await.map_err(failed(READ))?
}

fn command() -> Command {
    let mut command = Command::new("nft");
    command.args(["-f", "-"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

async fn end_of(mut child: Child, what: &str, rules: &str) -> Result<()> {
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(script::with_comments(rules).as_bytes()).await.map_err(failed(what))?;
    }
    let output = child.wait_with_output().await.map_err(failed(what))?;
    if output.status.success() { Ok(()) } else { Err(failed(what)(String::from_utf8_lossy(&output.stderr).trim())) }
}
