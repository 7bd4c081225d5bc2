//! Runs `make bench` for a second, to show that it still measures Trefoil and both kinds of etcd. The figures are not judged.

use std::process::Command;

use serde_json::Value;
use testkit::skip::skipped;
use tests::bench::{ETCD, ETCD_LEADER, ETCD_TLS, TREFOIL, etcd::Etcd};

#[test]
#[ignore = "make test-long PART=quorum"]
fn the_benchmark_measures_trefoil_beside_etcd() {
    if let Some(obstacle) = Etcd::obstacle() {
        return skipped("the_benchmark_measures_trefoil_beside_etcd", &obstacle);
    }
    let folder = tempfile::tempdir().expect("a folder");
    let json = folder.path().join("bench.json");
    let mut bench = Command::new(env!("CARGO_BIN_EXE_bench"));
    bench.args("--seconds 1 --rounds 1 --clients 4 --operations write --kills 1 --machines 0 --grown 0".split(' '));
    bench.args("--tenant 10 --idle 10 --sweep 0 --disk-mib 0".split(' '));
    let output = bench.arg("--data").arg(folder.path()).arg("--json").arg(&json).output().expect("it runs");
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");

    let results: Value = serde_json::from_slice(&std::fs::read(json).expect("it is written")).expect("it is JSON");
    let cells = results["cells"].as_array().expect("cells");
    let measured = cells.iter().filter(|cell| cell["operations"].as_u64() > Some(0)).map(|cell| &cell["system"]);
    assert_eq!(measured.collect::<Vec<_>>(), [TREFOIL, ETCD, ETCD_TLS, ETCD_LEADER], "{said}");
    assert_eq!(results["counts"].as_array().map(Vec::len), Some(10), "{said}");
    assert!(results["idle"]["lock_hold_millis"].as_f64() > Some(0.0), "{said}");
    assert!(results["silent"].as_array().map(Vec::len) >= Some(7), "{said}");
    assert_eq!(results["tenant"].as_array().map(Vec::len), Some(4), "{said}");
}

#[test]
fn a_size_that_cannot_be_measured_is_refused_at_once() {
    for (flag, size) in [
        ("--hosts", "0"),
        ("--tenant", "1"),
        ("--clients", "4,0"),
        ("--rounds", "0"),
        ("--seconds", "0"),
        ("--seconds", "inf"),
    ] {
        let output = Command::new(env!("CARGO_BIN_EXE_bench")).args([flag, size]).output().expect("it runs");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && said.contains(flag), "{said}");
    }
}
