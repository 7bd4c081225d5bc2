//! Converted images, consoles, passwords, UEFI, warm starts, disks and snapshots, with guests that boot.

use tests::accept::guests::{booted, disks, warm};

#[test]
#[ignore = "boots real guests, which takes minutes: make test-long PART=guests"]
fn images_of_other_hypervisors_boot_and_let_their_owner_in() {
    for attempt in
        [booted::from_a_vmdk, booted::by_uefi, booted::back_and_forth, warm::copies, disks::data_disks, disks::memory]
    {
        attempt().expect("images_of_other_hypervisors_boot_and_let_their_owner_in");
    }
}
