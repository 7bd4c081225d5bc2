//! The first machine, ISOs, machines from elsewhere, TPM and Secure Boot, cards, and files from backups, with guests that boot.

use tests::accept::everyday::{first_machine, hardware, imported, last_night, stats};

#[test]
#[ignore = "boots real guests, which takes minutes: make test-long PART=everyday"]
fn a_first_afternoon_works_with_real_guests() {
    for attempt in [
        first_machine::on_real_hosts,
        last_night::one_file,
        hardware::installation,
        imported::appliance,
        hardware::tpm_and_secure_boot,
        hardware::cards,
        stats::named,
    ] {
        attempt().expect("a_first_afternoon_works_with_real_guests");
    }
}
