//! Debian 12 and 13, built from their packages, as guests that boot.

use tests::accept::guests::debian;

#[test]
#[ignore = "builds and boots two Debians, which takes minutes: make test-long PART=debian"]
fn debian_boots_unchanged_and_lets_its_owner_in() {
    for attempt in [debian::twelve, debian::thirteen] {
        attempt().expect("debian_boots_unchanged_and_lets_its_owner_in");
    }
}
