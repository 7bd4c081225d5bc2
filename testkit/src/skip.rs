//! Reports the tests that cannot run on this machine, so that none of them counts as passed.

use std::{env, io::Write};

/// Reports that a test was skipped on this machine, and why. Writes to the terminal, and to the file that the test command reads.
pub fn skipped(test: &str, reason: &str) {
    eprintln!("skipped: {test}: {reason}");
    record(test, reason);
}

pub fn is_installed(program: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path).chain(["/usr/sbin".into(), "/sbin".into()]).any(|folder| folder.join(program).exists())
}

/// Works like [`skipped`], and prints nothing.
pub fn record(test: &str, reason: &str) {
    if let Some(path) = env::var_os("TREFOIL_SKIPPED")
        && let Ok(mut file) = std::fs::File::options().append(true).create(true).open(path)
    {
        // Ignore errors: at worst, one skipped test is not counted.
        let _ = file.write_all(format!("{test}: {reason}\n").as_bytes());
    }
}
