//! Volumes in a real Ceph and on hosts, as guests that boot see them.

use std::process::Command;

use testkit::{cluster::binary, skip::skipped, storage_cloud::obstacle};
use tests::accept::volumes;

#[tokio::test]
#[ignore = "boots real guests, which takes minutes: make test-long PART=volumes"]
async fn guests_see_their_volumes_and_the_story_of_storage_is_true() {
    if let Some(obstacle) = obstacle() {
        return skipped("volumes with real guests", &obstacle);
    }
    let cloud = volumes::Shared;
    for line in volumes::seen_by_guests() {
        (line.attempt)().await.expect(line.what);
    }
    drop(cloud);
    let demo = binary().expect("the binaries are built").with_file_name("demo");
    let output = Command::new(demo).args(["--story", "storage"]).output().expect("it runs");
    println!("{}", String::from_utf8_lossy(&output.stdout));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
#[ignore = "make test-long PART=chains"]
fn each_backup_has_its_guests_bytes_after_all_that_may_break_a_chain() {
    volumes::backup_chains().expect("chains of backups");
}
