//! A helper program for the guard's tests. It runs as a guard, or as an agent that only renews its lease. The tests start, stop
//! and kill these, so they must be separate processes.

use std::{env, path::Path, process::exit, thread::sleep, time::Duration};

use nodeagent::{
    clock,
    guard::{self, GuardConfig},
    lease::{Permit, page::Page},
};

/// Uses the allocator of the real program, because the allocator decides whether the guard's memory is resident when it acts.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str = "guard_parts guard DATA, or guard_parts renew DATA NANOSECONDS";

fn main() -> anyhow::Result<()> {
    let words: Vec<String> = env::args().skip(1).collect();
    match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["guard", data] => Ok(guard::run(&GuardConfig { data: data.into(), watchdog: None })?),
        ["renew", data, lasts] => renew(Path::new(data), lasts.parse()?),
        _ => {
            eprintln!("{USAGE}");
            exit(2);
        }
    }
}

/// Renews the permit ten times per lease duration.
fn renew(data: &Path, lasts_nanos: u64) -> anyhow::Result<()> {
    let page = Page::open(data)?;
    let mut permit = Permit::default();
    loop {
        page.read(&mut permit);
        permit.until = clock::boottime_nanos() + lasts_nanos;
        page.write(&permit);
        sleep(Duration::from_nanos(lasts_nanos / 10));
    }
}
