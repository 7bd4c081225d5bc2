//! Debian 13, built from its packages, as a guest that boots.

#[test]
#[ignore = "builds Debian and boots it twice, which takes minutes: make test-long PART=debian13"]
fn debian_13_boots_unchanged_and_lets_its_owner_in() {
    tests::accept::guests::debian::thirteen().expect("debian_13_boots_unchanged_and_lets_its_owner_in");
}
