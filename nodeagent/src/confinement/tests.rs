//! Tests the modes of guests' folders, and who gets which account.

use super::*;

const PASSWD: &str = "root:x:0:0::/root:/bin/sh\ntrefoil-guest-0:x:70000:80000::/:/bin/false\ntrefoil-guest-x:x:5:5::/:\n\
                      trefoil-guest-7:x:0:0::/:\ntrefoil-guest-8:x\ntrefoil-guest-1:x:70001:80001::/:/bin/false\n";

fn accounts(dir: &Path) -> Accounts {
    fs::write(dir.join("passwd"), PASSWD).unwrap();
    Accounts { passwd: dir.join("passwd"), claims: dir.join("claims") }
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().mode() & 0o777
}

#[test]
fn only_numbered_accounts_without_root_count() {
    let dir = tempfile::tempdir().unwrap();
    let found = accounts(dir.path()).list().unwrap();
    assert_eq!(found, [User { uid: 70000, gid: 80000 }, User { uid: 70001, gid: 80001 }]);
}

#[test]
fn an_account_has_one_folder_and_one_cloud() {
    let dir = tempfile::tempdir().unwrap();
    if chown(dir.path(), None, Some(80000)).is_err() {
        return println!("skipped: only root can hand folders over");
    }
    let (accounts, [ours, theirs]) = (accounts(dir.path()), ["ours", "theirs"].map(|name| dir.path().join(name)));
    let assign = |root: &Path, name: &str| {
        make_folder(&root.join(name)).unwrap();
        accounts.assign(root, &root.join(name)).map(|account| account.unwrap().gid)
    };
    assert_eq!(assign(&ours, "vms/vm-1").unwrap(), 80000);
    assert_eq!(assign(&ours, "rehearsals/img-1").unwrap(), 80001);
    assert_eq!(assign(&ours, "vms/vm-1").unwrap(), 80000, "it keeps its account");
    assert_eq!([mode(&ours.join("vms")), mode(&ours.join("vms/vm-1"))], [0o711, 0o710]);
    assert!(assign(&ours, "vms/vm-2").unwrap_err().to_string().contains("from trefoil-guest-2 on"));
    close(&ours.join("vms/vm-1")).unwrap();
    assert!(assign(&theirs, "vms/vm-1").is_err(), "the other cloud has claimed both");
    assert_eq!(assign(&ours, "vms/vm-2").unwrap(), 80000);
    assert_eq!(mode(&ours.join("vms/vm-1")), 0o700);
    fs::remove_dir_all(&ours).unwrap();
    assert_eq!(assign(&theirs, "vms/vm-1").unwrap(), 80000);
}

#[test]
fn what_an_earlier_version_left_open_is_closed() {
    let dir = tempfile::tempdir().unwrap();
    let folders = ["vms/vm-1", "quarantine/vm-2-3-4", "warm/key", "images"].map(|name| dir.path().join(name));
    for folder in &folders {
        make_subfolder(folder).unwrap();
        fs::write(folder.join("disk.qcow2"), "").unwrap();
        set_mode(&folder.join("disk.qcow2"), 0o644).unwrap();
    }
    assert!(open_store(dir.path()).is_some());
    close_all(dir.path()).unwrap();
    assert_eq!(folders.each_ref().map(|folder| mode(folder)), [0o710, 0o700, 0o700, 0o700]);
    assert_eq!(folders.map(|folder| mode(&folder.join("disk.qcow2"))), [0o600, 0o600, 0o600, 0o644]);
    assert_eq!(open_store(dir.path()), None);
}

#[test]
fn a_link_follows_a_repaired_image_and_a_header_gets_no_other_image() {
    let dir = tempfile::tempdir().unwrap();
    let (folder, [own, other]) = (dir.path().join("vms/vm-1"), ["own", "other"].map(|name| dir.path().join(name)));
    make_folder(&folder).unwrap();
    fs::write(&other, "secret").unwrap();
    for content in ["damaged", "repaired"] {
        remove_file(&own).unwrap();
        fs::write(&own, content).unwrap();
        assert_eq!(link_bases(&folder, std::slice::from_ref(&own)).unwrap(), [folder.join("bases/own")]);
        assert_eq!(fs::read_to_string(folder.join("bases/own")).unwrap(), content);
    }
    let linked = |image: &Path| {
        let name = image.to_str().unwrap().as_bytes();
        let start = [&b"QFI\xfb\0\0\0\x03"[..], &512u64.to_be_bytes(), &(name.len() as u32).to_be_bytes()].concat();
        fs::write(folder.join("disk.qcow2"), [&start[..], &[0; 492], name].concat()).unwrap();
        link_named_bases(&folder.join("disk.qcow2"))
    };
    assert_eq!(linked(&own).unwrap(), [folder.join("bases/own")]);
    assert!(linked(&other).unwrap_err().to_string().contains("not its image"));
}
