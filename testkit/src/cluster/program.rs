//! Finds the program `trefoil` that tests start.

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
    sync::OnceLock,
};

use anyhow::{Context, Result, anyhow, ensure};

use crate::mutate::work_tree;

/// Returns `TREFOIL_BIN`, or the program beside the one that runs. Under `cargo test` it builds that program first, because cargo
/// would leave an older one there.
///
/// # Errors
/// When there is none, or it does not compile.
pub fn binary() -> Result<PathBuf> {
    if let Some(path) = env::var_os("TREFOIL_BIN") {
        return Ok(path.into());
    }
    let own = env::current_exe()?;
    let mut folder = own.parent().context("a program is in a folder")?;
    if let Some(profile) = folder.parent().filter(|_| folder.ends_with("deps")) {
        static BUILT: OnceLock<Result<(), String>> = OnceLock::new();
        BUILT
            .get_or_init(|| build(profile).map_err(|error| format!("{error:#}")))
            .clone()
            .map_err(|why| anyhow!(why))?;
        folder = profile;
    }
    let program = folder.join("trefoil");
    ensure!(program.is_file(), "there is no {}: cargo build --bin trefoil", program.display());
    Ok(program)
}

/// Brings the program in this profile's folder up to date.
fn build(profile: &Path) -> Result<()> {
    let Some(cargo) = env::var_os("CARGO") else { return Ok(()) };
    let mut command = Command::new(cargo);
    // With a test among the targets, the crates have the features of `cargo test --workspace`, and are not compiled again.
    command.args(["build", "--locked", "--workspace", "--bin", "trefoil", "--test", "program", "--target-dir"]);
    command.arg(profile.with_file_name("")).args(profile.ends_with("release").then_some("--release"));
    // Cargo describes the test's package in these variables. Build scripts that read them would run again.
    let is_of_package =
        |name: &str| name == "OUT_DIR" || ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|it| name.starts_with(it));
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_of_package)) {
        command.env_remove(name);
    }
    let built = command.current_dir(work_tree()?).output().context("cargo does not run")?;
    ensure!(built.status.success(), "trefoil does not build: {}", String::from_utf8_lossy(&built.stderr));
    Ok(())
}
