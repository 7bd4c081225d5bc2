//! The web console in a real browser.

use std::sync::{Mutex, PoisonError};

/// A process has one cloud of `trefoil up` at a time.
static CLOUD: Mutex<()> = Mutex::new(());

#[test]
fn a_person_finishes_twelve_tasks_without_a_manual() {
    let _turn = CLOUD.lock().unwrap_or_else(PoisonError::into_inner);
    tests::accept::console::twelve_tasks().expect("a_person_finishes_twelve_tasks_without_a_manual");
}

#[test]
fn a_person_uses_volumes_and_storage_pools() {
    let _turn = CLOUD.lock().unwrap_or_else(PoisonError::into_inner);
    tests::accept::console::volume_tasks().expect("a_person_uses_volumes_and_storage_pools");
}

#[test]
fn a_first_afternoon_needs_no_command_line() {
    let _turn = CLOUD.lock().unwrap_or_else(PoisonError::into_inner);
    tests::accept::console::first_afternoon().expect("a_first_afternoon_needs_no_command_line");
}

#[test]
fn an_operator_needs_no_command_line() {
    let _turn = CLOUD.lock().unwrap_or_else(PoisonError::into_inner);
    tests::accept::console::operator_tasks().expect("an_operator_needs_no_command_line");
}
