//! Tests the Ceph that `trefoil setup --storage-disk` makes, on installed servers.

use testkit::cluster::turn;
use tests::accept::servers;

fn three(story: &str) {
    let _alone = turn("machines");
    servers::three(story, |step| eprintln!("{step}")).unwrap().expect(story);
}

#[test]
#[ignore = "make test-long PART=servers"]
fn setup_that_is_killed_at_each_step_ends_with_three_monitors_and_three_osds() {
    three("interrupted");
}

#[test]
#[ignore = "make test-long PART=servers"]
fn no_flushed_write_is_lost_with_any_server_or_the_whole_room() {
    three("power");
}

#[test]
#[ignore = "make test-long PART=servers"]
fn disks_and_servers_are_added_and_replaced_but_not_while_another_is_down() {
    three("later-days");
}

#[test]
#[ignore = "make test-long PART=servers"]
fn a_fourth_server_takes_the_data_and_the_monitor_of_one_that_is_removed_while_it_runs() {
    three("fourth");
}

#[test]
#[ignore = "make test-long PART=servers"]
fn live_drills_prove_a_failover_and_their_faults_end_when_nobody_wants_them() {
    three("drills");
}

#[test]
#[ignore = "make test-long PART=lvm"]
fn used_disks_are_refused_and_an_osd_on_lvm_serves_on_debian_13() {
    let _alone = turn("machines");
    servers::debian_13(|step| eprintln!("{step}")).unwrap().expect("an OSD on LVM serves on Debian 13");
}
