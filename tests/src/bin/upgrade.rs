//! `make upgrade`: tests rolling upgrades. Controllers and hosts switch, one by one, between this version and a later one with
//! more fields, while clients work. Every guarantee of the Jepsen-style runs must hold meanwhile.
//!
//! The later version is this one with the changes of `tests/later-version.toml`, built in a copy of the tree.

use std::{fs, process::Command};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use serde::Deserialize;
use tests::tree::{cargo, copy, last_error, places, replace};

#[derive(Parser)]
struct Arguments {
    /// Time for which clients work, in seconds
    #[arg(long, default_value_t = 120)]
    seconds: u64,
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

#[derive(Deserialize)]
struct Later {
    place: Vec<Place>,
}

#[derive(Deserialize)]
struct Place {
    file: String,
    from: String,
    to: String,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let (root, tree) = places()?;
    let later: Later = toml::from_str(&fs::read_to_string(root.join("tests/later-version.toml"))?)?;
    copy(root, &tree)?;
    for Place { file, from, to } in &later.place {
        replace(&tree.join(file), from, to)?;
    }
    println!("building the later version");
    let built = cargo(&tree, &["build", "-p", "trefoil", "--bin", "trefoil", "--quiet"], false)?;
    // Restore the copy of the source tree, whatever the outcome of the build.
    copy(root, &tree)?;
    ensure!(built.status.success(), "the later version does not compile: {}", last_error(&built.stderr));

    let program = std::env::current_exe()?.with_file_name("trefoil-jepsen");
    let status = Command::new(&program)
        .args([
            "--nemesis",
            "upgrade",
            "--seconds",
            &arguments.seconds.to_string(),
            "--seed",
            &arguments.seed.to_string(),
        ])
        .env("TREFOIL_OTHER_BIN", tree.with_file_name("target").join("debug/trefoil"))
        .status()
        .with_context(|| program.display().to_string())?;
    ensure!(status.success(), "the run ended with {status}");
    Ok(())
}
