//! A machine from VMware, whose kernel has no virtio driver, on real hosts.

use serde_json::json;

use super::{hardware::FOREIGN, samples::Appliance};
use crate::accept::{Seen, guests::booted::with_image};

/// Shell code that prints the guest's CPUs, its cards' drivers, the word on its data disk, and its drivers named virtio.
const SHOW: &str = "echo $(nproc; for n in 0 1; do basename $(readlink /sys/class/net/eth$n/device/driver); done; \
    for d in /dev/sd?; do dd if=$d count=1 iflag=direct 2>/dev/null | tr -d '\\0' | grep -o ledger; done; \
    ls /sys/bus /sys/module | grep -c virtio).";

pub fn appliance() -> Seen {
    with_image(&format!(r#"cp "$({FOREIGN})" image; echo ledger >data; truncate -s 16M data"#), |lab| {
        let (disks, networks) = (&["image", "data"], &["VM Network", "Backend"]);
        let appliance =
            Appliance { name: "app", is_windows_with_uefi: false, vcpus: 2, memory_mib: 320, disks, networks };
        let vm = lab.ask(&format!("vm import {} --wait", appliance.export(lab.0.dir())));
        let fields = ["hardware", "firmware", "vcpus", "memory_bytes"].map(|field| vm[field].clone());
        assert_eq!(fields, [json!("compatible"), json!("bios"), json!(2), json!(320 << 20)], "{vm}");
        let [first, second] = [0, 1].map(|card| vm["nics"][card]["ip"].as_str().expect("two cards").to_owned());

        let app = lab.console("app");
        app.says(&format!("TREFOIL-READY host=app ip={first},{second} "), 0);
        app.types(SHOW, "2 e1000e e1000e ledger 0.");
        lab.ask("vm create plain --image app --flavor it --network it --hardware virtio --wait");
        lab.run("vm migrate app --wait");
        app.types(SHOW, "2 e1000e e1000e ledger 0.");
        app.finds("ping -c 1 -W 2 $(cat /run/dhcp-server)");
        lab.console("plain").says("TREFOIL-PANIC no root file system", 0);
        "all of it".into()
    })
}
