//! Tests which guests the relay accepts, and that it passes bytes on unchanged.

use std::{collections::BTreeMap, fs, os::unix::fs::PermissionsExt};

use api::tls::{CertificateAuthority, RecoveryKey};
use futures::future::poll_immediate;
use model::{NodeId, VmId};

use super::*;
use crate::{
    arrivals::LOOK_EVERY,
    confinement::User,
    hypervisor::{GuestSpec, migration::Destination},
    trust::Trust,
};

/// Describes the guest of these tests. Only its owner and its placement matter here.
pub fn spec() -> GuestSpec {
    GuestSpec {
        cluster: "c".into(),
        vm: VmId(1),
        epoch: 7,
        hostname: "web".into(),
        size: model::Capacity { vcpus: 1, memory_bytes: 1 << 30, disk_bytes: 1 << 30 },
        base: "/images/base".into(),
        base_format: model::ImageFormat::Qcow2,
        base_virtual_bytes: 1 << 20,
        ..GuestSpec::example()
    }
}

fn arrival() -> Arrival {
    let destination = Destination {
        epoch: 7,
        disk: "/d".into(),
        seed: "/s".into(),
        console: "/c".into(),
        bridges: vec![],
        local: Default::default(),
        ..Destination::default()
    };
    Arrival { source: NodeId(3), spec: spec(), destination }
}

#[test]
fn the_door_is_open_to_the_source_of_an_expected_guest_alone() {
    let arrivals = Arrivals::new("/run/x".into(), None);
    arrivals.expect(VmId(1), arrival());
    let find = |vm: &str, epoch, peer: &str| {
        let found = arrivals.find(vm, epoch, peer);
        found.map(|(_, arrival)| arrival.destination).map_err(|status| ApiError::from(status).code)
    };
    assert_eq!(find("vm-1", 7, "node-3"), Ok(arrival().destination));
    for (vm, epoch, peer, code) in [
        ("vm-1", 7, "node-4", "forbidden"),
        ("vm-1", 7, "controller-3", "forbidden"),
        ("vm-1", 6, "node-3", "not-found"),
        ("vm-2", 7, "node-3", "not-found"),
        ("1", 7, "node-3", "invalid-argument"),
    ] {
        assert_eq!(find(vm, epoch, peer), Err(code.to_owned()), "{vm} {epoch} {peer}");
    }
    arrivals.retain(&[(VmId(1), 7)].into());
    assert_eq!(arrivals.epochs(), [(VmId(1), 7)].into());
    arrivals.retain(&[(VmId(1), 8)].into());
    let closed = arrivals.find("vm-1", 7, "node-3").unwrap_err();
    assert_eq!(ApiError::from(closed).code, "not-found");
    assert!(arrivals.socket(VmId(1), RelayChannel::Control).is_err(), "no libvirtd here");
    assert!(arrivals.socket(VmId(1), RelayChannel::Unspecified).is_err());
}

#[tokio::test]
async fn a_source_that_asks_early_is_answered_when_its_guest_is_expected() {
    let arrivals = Arrivals::new("/run/x".into(), None);
    let mut asked = Box::pin(arrivals.until_expected("vm-1", 7, Duration::from_hours(1)));
    arrivals.expect(VmId(2), arrival());
    assert!(poll_immediate(&mut asked).await.is_none());
    arrivals.expect(VmId(1), arrival());
    assert!(poll_immediate(&mut asked).await.is_some());
}

#[tokio::test]
async fn the_sockets_of_an_arrival_are_its_qemus_alone() {
    let (dir, user) = (tempfile::tempdir().unwrap(), User::of_this_process());
    let arrivals = Arrivals::new(dir.path().join("moving"), Some("/x/sock".into()));
    arrivals.expect(VmId(1), arrival());
    arrivals.make_folder(VmId(1), user).unwrap();
    let mode = |name| fs::metadata(dir.path().join(name)).map(|found| found.permissions().mode() & 0o777).ok();
    assert_eq!([mode("moving"), mode("moving/vm-1")], [Some(0o711), Some(0o700)]);
    let socket = arrivals.socket(VmId(1), RelayChannel::Disk).unwrap();
    let _listener = tokio::net::UnixListener::bind(&socket).unwrap();
    connect(&socket, Some(user.uid)).await.unwrap();
    connect(&socket, Some(user.uid + 1)).await.unwrap_err();
    arrivals.retain(&BTreeMap::new());
    assert_eq!(mode("moving/vm-1"), None);
}

#[tokio::test]
async fn a_connection_ends_when_its_guest_is_not_expected_or_its_source_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let authority = CertificateAuthority::create("c", &RecoveryKey::new([1; 32])).unwrap();
    let trust = Trust::open(dir.path(), authority.issue("node-1").unwrap()).unwrap();
    let arrivals = Arrivals::new("/run/x".into(), None);
    let (vm, coming) = (VmId(1), arrival());
    let ends = |last_words| arrivals.until_unwelcome(&trust, vm, &coming, last_words);
    arrivals.expect(vm, coming.clone());
    assert!(timeout(LOOK_EVERY * 3, ends(LOOK_EVERY)).await.is_err(), "it is expected");
    arrivals.retain(&BTreeMap::new());
    ends(LOOK_EVERY).await;
    let long = Duration::from_secs(3600);
    assert!(timeout(LOOK_EVERY * 3, ends(long)).await.is_err(), "its source may still ask how it ended");
    trust.set_gone(vec![(coming.source, coming.source)]);
    timeout(Duration::from_secs(30), ends(long)).await.expect("its source was removed");
}
