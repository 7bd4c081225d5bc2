//! Converted images, consoles, passwords and UEFI, with guests that boot.

use tests::accept::guests::booted;

#[test]
#[ignore = "boots real guests, which takes minutes: make test-long"]
fn images_of_other_hypervisors_boot_and_let_their_owner_in() {
    for attempt in [booted::from_a_vmdk, booted::by_uefi] {
        attempt().expect("images_of_other_hypervisors_boot_and_let_their_owner_in");
    }
}
