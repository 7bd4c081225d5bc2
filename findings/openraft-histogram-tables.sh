#!/bin/bash
# base2histogram 0.2.3, which openraft 0.10.0-alpha.37 uses for its statistics: the first histogram of a process computes the lookup
# tables of all sixteen precisions, although it needs the 252 buckets of one. The tables stay in memory. Seen: the first histogram
# takes 26,276 KiB and 319 ms in an unoptimised build, the second 4 KiB and 50 µs. So every openraft process carries 26 MB of tables.
# `opt-level = 3` for this one crate shortens the start of unoptimised builds.
set -euo pipefail
work=$(mktemp -d); trap 'rm -rf "$work"' EXIT
cd "$work"; cargo init -q --name seen .
cargo add -q base2histogram@=0.2.3
cat > src/main.rs <<'END'
use std::time::Instant;

fn resident_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next()?.parse().ok()).unwrap()
}

fn main() {
    let [first, second] = ["first", "second"].map(|which| {
        let (before, began) = (resident_kib(), Instant::now());
        let mut histogram = base2histogram::Histogram::<()>::new();
        histogram.record(1);
        let grown = resident_kib() - before;
        println!("the {which} histogram: {grown} KiB, {:.0?}", began.elapsed());
        grown
    });
    assert!(first > 20_000 && second < 1_000, "CHANGED: the first histogram no longer takes over 20 MB alone");
}
END
cargo run -q
