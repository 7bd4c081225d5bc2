//! Simulates a cloud under faults for each of several seeds. No rule may ever be broken, and the cloud must converge afterwards.
//! The environment variable `SEEDS` sets the number of seeds; `make simulate` prints the trace of one that fails.

use simulation::{
    coverage::{Coverage, OF_VOLUMES},
    run, run_all,
};

/// Number of seeds. It is enough for every event of `coverage::REQUIRED` to happen, some often.
const SEEDS: u64 = 64;
/// Number of seeds in `make test`. It is enough for the events with volumes.
const FEW_SEEDS: u64 = 16;

#[test]
fn no_seed_breaks_a_promise_and_all_come_to_rest() {
    let seeds = std::env::var("SEEDS").ok().and_then(|seeds| seeds.parse().ok()).unwrap_or(SEEDS);
    let outcomes = run_all(0..seeds);
    let mut coverage = Coverage::default();
    for outcome in &outcomes {
        if let Some(broken) = &outcome.broken {
            let story = run(outcome.seed, true).story.join("\n");
            panic!("{story}\nseed {}: {broken}\nits story again: make simulate SEED={}", outcome.seed, outcome.seed);
        }
        coverage.merge(&outcome.coverage);
    }
    assert_eq!(outcomes.len() as u64, seeds);
    println!("{seeds} seeds:\n{coverage}");
    let missing = match seeds {
        SEEDS.. => coverage.missing(),
        FEW_SEEDS.. => coverage.missing_of(OF_VOLUMES),
        _ => Vec::new(),
    };
    assert!(missing.is_empty(), "no proof: these never happened: {missing:?}\n{coverage}");
}

#[test]
fn a_seed_is_the_same_run_again_and_another_is_not() {
    let (one, again, other) = (run(11, true), run(11, true), run(12, true));
    assert_eq!((one.digest, &one.coverage, &one.story), (again.digest, &again.coverage, &again.story));
    assert!(one.digest != other.digest && one.story != other.story);
    assert!(one.story.len() > 100, "the story of a run can be read");
}
