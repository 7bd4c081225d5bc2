//! Runs each fuzz target without the fuzzer, so that a target or a seed that no longer fits its parser is noticed.

use fuzz::TARGETS;

#[test]
fn every_fuzz_target_accepts_its_seeds_and_refuses_some_of_their_halves() {
    for target in TARGETS {
        let seeds = (target.seeds)();
        for (number, seed) in seeds.iter().enumerate() {
            assert!((target.run)(seed), "{} refuses seed {number}: {seed:02x?}", target.name);
        }
        let refused = seeds.iter().filter(|seed| !(target.run)(&seed[..seed.len() / 2])).count();
        assert!(refused > 0, "{} has no seeds, or refuses nothing", target.name);
    }
}

#[test]
fn make_fuzz_runs_every_target() {
    let names: Vec<_> = TARGETS.iter().map(|target| target.name).collect();
    assert!(include_str!("../../scripts/fuzz").contains(&format!("\ntargets=({})\n", names.join(" "))));
}
