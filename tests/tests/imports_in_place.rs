//! `vm import POOL:PATH` with simulated hosts: what is checked, refused and told. `make accept PART=nfs` has the real guests.

use std::{fs, path::PathBuf};

use serde_json::{Value, json};
use testkit::{
    cloud::{CHANGE, until},
    test_cloud::TestCloud,
};

const VMX: &str = r#"config.version = "8"
displayName = "Web Shop"
annotation = "Ask|0Aops"
memSize = "64"
scsi0.present = "TRUE"
scsi0.virtualDev = "pvscsi"
scsi0:0.present = "TRUE"
scsi0:0.fileName = "shop.vmdk"
scsi0:1.present = "TRUE"
scsi0:1.fileName = "data.vmdk"
ethernet0.present = "TRUE"
ethernet0.virtualDev = "vmxnet3"
ethernet0.networkName = "Blue"
ethernet0.generatedAddress = "00:50:56:00:00:07"
"#;
const IMPORT: &str = "vm import nas:old/shop/shop.vmx";

struct Site {
    cloud: TestCloud,
    export: PathBuf,
}

impl Site {
    async fn new(hosts: usize) -> Self {
        let cloud = TestCloud::single(hosts).await.add_image_and_network().await;
        let export = cloud.cluster.install_pool("nas").unwrap().export();
        cloud.typed("storage-pool create nas --nfs 192.0.2.9:/vms --wait");
        let site = Self { cloud, export };
        site.write("old/shop/shop.vmx", VMX);
        for disk in ["shop", "data"] {
            site.write(&format!("old/shop/{disk}.vmdk"), &format!("RW 4096 VMFS \"{disk}-flat.vmdk\""));
            site.write(&format!("old/shop/{disk}-flat.vmdk"), &"\0".repeat(2 << 20));
        }
        site
    }

    fn write(&self, path: &str, text: &str) {
        let file = self.export.join(path);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, text).unwrap();
    }

    /// Returns all that a command prints, which must fail.
    fn refusal(&self, line: &str) -> String {
        let output = self.cloud.trefoil(&line.split(' ').collect::<Vec<_>>());
        assert!(!output.status.success(), "{line}");
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }

    fn vm_until(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        until(what, CHANGE, || Ok(Some(self.cloud.typed("vm show web-shop")).filter(&holds))).unwrap()
    }
}

fn is_copied(vm: &Value) -> bool {
    vm["status"] == "running" && !vm["health"].to_string().contains("old files")
}

#[tokio::test(flavor = "multi_thread")]
async fn an_imported_vm_keeps_what_it_had_and_is_copied_by_itself() {
    let site = Site::new(2).await;
    site.cloud.typed(&format!("{IMPORT} --storage-pool local --wait"));
    let vm = site.vm_until("it is copied", is_copied);
    let facts = ["hardware", "cards", "firmware", "memory_bytes", "storage_pool"].map(|field| vm[field].clone());
    assert_eq!(json!(facts), json!(["vmware", "vmxnet3", "bios", 64 << 20, "local"]));
    assert_eq!(json!([vm["nics"][0]["network"], vm["nics"][0]["mac"]]), json!(["blue", "00:50:56:00:00:07"]));
    assert_eq!(json!([vm["disks"][1]["name"], vm["disks"][1]["size_bytes"]]), json!(["disk2", 2 << 20]));
    assert!(vm["labels"].to_string().contains("Ask ops"), "{vm}");
    assert!(site.refusal(IMPORT).contains("exists"));
    site.cloud.typed(&format!("{IMPORT} --name second --new-macs --wait"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_copy_is_left_to_a_person_and_a_changed_source_pauses_the_guest() {
    let site = Site::new(2).await;
    site.cloud.typed(&format!("{IMPORT} --stopped"));
    assert!(
        site.cloud
            .typed("vm show web-shop")
            .to_string()
            .contains("depends on its old files, such as nas:old/shop/shop-flat")
    );
    assert!(site.refusal(&format!("{IMPORT} --name second --new-macs")).contains("not copied yet"));
    let is_told = |status: &Value| status["summary"].to_string().contains("depends on its old files");
    let status = until("status tells", CHANGE, || Ok(Some(site.cloud.typed("status")).filter(is_told))).unwrap();
    assert_eq!(status["servers"][0]["storage"], "holds", "a storage box outlasts a host");
    site.cloud.typed("vm move-disk web-shop --cancel");
    site.cloud.typed("vm start web-shop --wait");
    assert!(site.cloud.typed("vm show web-shop")["health"].to_string().contains("whose copy was cancelled"));

    let flat = fs::File::options().write(true).open(site.export.join("old/shop/data-flat.vmdk")).unwrap();
    let written = flat.metadata().unwrap().modified().unwrap();
    flat.set_modified(std::time::UNIX_EPOCH).unwrap();
    let vm = site.vm_until("it is paused", |vm| vm["status"] == "interrupted");
    assert!(vm["health"].to_string().contains("Its original may run again"), "{vm}");
    assert!(site.refusal("vm move-disk web-shop nas").contains("interrupted"));

    flat.set_modified(written).unwrap();
    site.vm_until("it goes on", |vm| vm["status"] == "running");
    site.cloud.typed("vm move-disk web-shop nas --wait");
    site.vm_until("it is copied", is_copied);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_is_refused_tells_why_and_a_stopped_vm_is_copied_by_hand() {
    let site = Site::new(2).await;
    site.cloud.typed(&format!("{IMPORT} --stopped"));
    site.cloud.typed("storage-pool set nas --size 5MiB");
    site.cloud.typed("vm start web-shop --wait");
    site.vm_until("it tells why", |vm| vm["health"].to_string().contains("whose copy has failed"));
    site.cloud.typed("vm stop web-shop --wait");
    site.cloud.typed("storage-pool set nas --size 1G");
    site.cloud.typed("vm move-disk web-shop nas --wait");
    site.cloud.typed("vm start web-shop --wait");
    site.vm_until("it is copied", is_copied);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_stands_in_the_way_is_listed_and_refused_before_any_change() {
    let site = Site::new(1).await;
    let conf =
        "name: db\nboot: order=scsi0\nscsi0: nas:1/disk.raw\nnet0: virtio=BC:24:11:00:00:01,bridge=blue\nmemory: 64";
    site.write("old/1.conf", conf);
    site.write("images/1/disk.raw", &"\0".repeat(1000));
    site.write("old/shop/.lck-1a2b", "");
    site.write("old/notes/other.xml", "<a/>");
    let checked = site.cloud.typed("vm import nas:old --check");
    let names: Vec<_> = checked["vms"].as_array().unwrap().iter().map(|it| &it["name"]).collect();
    assert_eq!(json!(names), json!(["db", "web-shop"]), "{checked}");
    assert!(site.refusal(IMPORT).contains("VMware has it open"));
    assert!(site.refusal("vm import nas:old/1.conf").contains("state that it is off"));
    fs::remove_file(site.export.join("old/shop/.lck-1a2b")).unwrap();

    let mut qcow2 = [b"QFI\xfb\0\0\0\x02".as_slice(), &[0; 72]].concat();
    qcow2[15] = 72;
    fs::write(site.export.join("images/1/disk.qcow2"), qcow2).unwrap();
    site.write("old/2.conf", &conf.replace("disk.raw", "disk.qcow2"));
    assert!(site.refusal("vm import nas:old/2.conf --source-is-off").contains("has a backing file"));
    for (path, text, cause) in [
        ("shop.vmx", VMX.replace("data.vmdk", "../../../etc/a.vmdk"), "leads out of the storage pool"),
        ("shop.vmx", VMX.replace("Blue", "VM Network"), "no network vm-network"),
        ("shop.vmx", VMX.replace("64", "999999999"), "memory"),
        ("data.vmdk", "RW 4096 VMFS \"../../../a\"".into(), "leads out of the storage pool"),
        ("data.vmdk", "RW 4096 VMFS \"gone\"".into(), "\"old/shop/gone\", which is not there"),
        ("data.vmdk", "RW 9999 VMFS \"data-flat.vmdk\"".into(), "cut off"),
        ("data.vmdk", "parentCID=1\nRW 4096 SESPARSE \"a\"".into(), "snapshot"),
    ] {
        let path = format!("old/shop/{path}");
        let before = fs::read_to_string(site.export.join(&path)).unwrap();
        site.write(&path, &text);
        for line in [IMPORT, &format!("{IMPORT} --check")] {
            assert!(site.refusal(line).contains(cause), "{cause}: {}", site.refusal(line));
        }
        site.write(&path, &before);
    }
    assert!(site.refusal("vm import nas:../a.vmx").contains("leads out"));
    assert_eq!(
        json!([site.cloud.typed("vm list")["vms"][0], site.cloud.typed("volume list")["volumes"][0]]),
        json!([null, null])
    );

    let descriptor = site.export.join("old/1.conf");
    site.cloud.typed(&format!("vm import nas: --descriptor {} --source-is-off --wait", descriptor.display()));
    assert!(site.cloud.typed("vm show db").to_string().contains("for a second host with room"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_finds_a_wrong_file_a_twin_and_a_copy_that_could_never_run() {
    let site = Site::new(1).await;
    site.write("old/shop/twin.vmx", VMX);
    let told = site.refusal("vm import nas:old --check");
    for what in ["the name web-shop", "the MAC address 00:50:56:00:00:07"] {
        assert!(told.contains(&format!("nas:old/shop/shop.vmx gets {what} too")), "{told}");
    }
    site.write("1.conf", "boot: order=scsi0\nscsi0: other:1/disk.raw,size=32G\nmemory: 64");
    site.write("images/1/disk.raw", "\0");
    assert!(site.refusal("vm import nas:1.conf --source-is-off").contains("has 32 GiB by the descriptor"));
    site.cloud.typed("storage-pool set nas --size 5MiB");
    for line in [IMPORT, &format!("{IMPORT} --check")] {
        assert!(site.refusal(line).contains("8 MiB"), "{}", site.refusal(line));
    }
    site.cloud.typed("storage-pool set nas --size 1G");
    let output = site.cloud.trefoil(&format!("{IMPORT} --map-network Bleu=blue").split(' ').collect::<Vec<_>>());
    assert!(String::from_utf8_lossy(&output.stderr).contains("warning: no mapping names \"Blue\""), "{output:?}");
}
