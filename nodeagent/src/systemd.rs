//! Runs systemd's tools for the steps of a run.

use anyhow::{Context, Result, ensure};
use tokio::process::Command;

/// A unit that waits for its start counts as `activating`. Empty while systemd does not answer, as during its own upgrade.
pub async fn state_of(unit: &str) -> String {
    let shown = output(&["systemctl", "show", "--property=ActiveState,Job", unit]).await.unwrap_or_default();
    let value = |key| shown.lines().find_map(|line| line.strip_prefix(key)).unwrap_or_default();
    if value("Job=").is_empty() { value("ActiveState=") } else { "activating" }.into()
}

pub async fn output(words: &[&str]) -> Result<String> {
    let ended =
        Command::new(words[0]).args(&words[1..]).output().await.with_context(|| format!("cannot run {}", words[0]))?;
    ensure!(ended.status.success(), "{}: {}", words[0], String::from_utf8_lossy(&ended.stderr).trim());
    Ok(String::from_utf8_lossy(&ended.stdout).into())
}
