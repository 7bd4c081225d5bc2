//! Outside tools judge the pages, the API, the metrics, the invoices and the packages. An error says why one cannot be had.

use std::{path::PathBuf, process::Command};

const PROJECT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Returns the folder of a tool, which is installed at its first use.
pub(super) fn tool(name: &str) -> Result<PathBuf, String> {
    let said = Command::new(format!("{PROJECT}/scripts/tool")).arg(name).output().expect("the script runs");
    let why = String::from_utf8_lossy(&said.stderr);
    let folder = said.status.success().then(|| String::from_utf8_lossy(&said.stdout).trim().into());
    folder.ok_or_else(|| format!("{name} cannot be installed: {}", why.lines().last().unwrap_or_default()))
}
