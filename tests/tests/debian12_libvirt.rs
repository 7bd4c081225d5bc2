//! Debian 12, built from its packages, as a guest that boots.

#[test]
#[ignore = "builds Debian and boots it twice, which takes minutes: make test-long PART=debian12"]
fn debian_12_boots_unchanged_and_lets_its_owner_in() {
    tests::accept::guests::debian::twelve().expect("debian_12_boots_unchanged_and_lets_its_owner_in");
}
