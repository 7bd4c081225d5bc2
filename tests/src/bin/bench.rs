//! `make bench`: runs the benchmarks, prints a table on the terminal and writes the same as JSON.

use std::process::ExitCode;

use clap::Parser;
use testkit::interrupt::asked_to_end;
use tests::bench::{self, Settings, table};

/// The same allocator as in the client program, so that clients cost the same here as for real users.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Measures a three-controller cloud beside a three-member etcd.
#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    settings: Settings,
}

#[tokio::main]
async fn main() -> ExitCode {
    let Arguments { settings } = Arguments::parse();
    match run(&settings).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run(settings: &Settings) -> anyhow::Result<()> {
    if let Some(lines) = settings.bill_lines {
        println!("{}", bench::bill::peak_mib(lines)?);
        return Ok(());
    }
    let results = tokio::select! {
        results = bench::run(settings) => results?,
        () = asked_to_end() => anyhow::bail!("interrupted"),
    };
    table::print(&results);
    std::fs::write(&settings.json, serde_json::to_vec_pretty(&results)?)?;
    println!("written: {}", settings.json.display());
    anyhow::ensure!(results.failed.is_empty(), "{} of its parts failed", results.failed.len());
    Ok(())
}
