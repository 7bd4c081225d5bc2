//! Sets `TREFOIL_VERSION`: the version, and the commit if the source is a git clone. Only this crate has it, so that a commit
//! rebuilds no other. Also links the unoptimised program at a fixed address.

use std::{path::Path, process::Command};

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}

fn commit() -> Option<String> {
    // An unpacked archive may lie inside another project's clone.
    Path::new("../.git").exists().then_some(())?;
    let branch = git(&["symbolic-ref", "-q", "HEAD"]);
    for name in ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref()) {
        // Cargo takes a missing file for a changed one.
        if let Some(path) = git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists()) {
            println!("cargo:rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=8", "HEAD"])
}

fn main() {
    // Clones share one build folder (.cargo/config.toml).
    let _ = option_env!("TREFOIL_TREE");
    println!("cargo:rerun-if-changed=build.rs");
    // Tests start that program thousands of times, and relocating its code would be most of each start.
    if std::env::var("PROFILE").is_ok_and(|profile| profile == "debug") && cfg!(target_os = "linux") {
        println!("cargo:rustc-link-arg-bins=-no-pie");
    }
    let commit = commit().map(|commit| format!(" ({commit})")).unwrap_or_default();
    println!("cargo:rustc-env=TREFOIL_VERSION={}{commit}", env!("CARGO_PKG_VERSION"));
}
