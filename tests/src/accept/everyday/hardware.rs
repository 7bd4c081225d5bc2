//! CD drives, the hardware for Windows, and cards, as real guests see them.

use std::time::Instant;

use testkit::{cloud::until, guest::BOOT};

use super::samples::iso;
use crate::accept::{
    Seen,
    guests::booted::{Console, with_image},
};

/// Shell code that prints the path of the guest without virtio, or with `--iso` of the installer.
pub(super) const FOREIGN: &str = r#""${1%/*}/foreign.sh""#;

pub fn installation() -> Seen {
    with_image(&format!(r#"cp "$({FOREIGN} --iso)" image"#), |lab| {
        let (web, began) = (lab.console("web"), Instant::now());
        lab.ask("vm create web --cdrom it --flavor it --disk 1G --wait");
        web.says("TREFOIL-INSTALLED disk=/dev/vda", 0);
        web.says("TREFOIL-READY host=web ip=10.0.0.2 boots=1", 0);
        let seconds = began.elapsed().as_secs();
        web.finds("grep -qi tablet /proc/bus/input/devices");

        lab.ask(&format!("image import {} --name drivers --data", iso(lab.0.dir(), "drivers.iso", false)));
        lab.run("vm cdrom insert web drivers --drive 2; vm migrate web --wait");
        web.finds("mount -r /dev/sr0 /mnt && grep -q installer /mnt/.disk/info && umount /mnt");
        web.finds("mount -r /dev/sr1 /mnt && grep -q drivers.iso /mnt/name.txt && umount /mnt");
        lab.run("vm cdrom eject web --drive 2; vm cdrom eject web");
        web.finds("! head -c 1 /dev/sr0 && ! head -c 1 /dev/sr1");
        lab.run("vm stop web --wait; vm start web --wait");
        web.says("boots=2", 0);

        lab.run("vm stop web --wait; vm cdrom insert web it; vm boot-order web cdrom,disk; vm migrate web --wait");
        lab.run("vm start web --wait");
        until_installed_again(&web);
        format!("all of it; {seconds} s from vm create until the installed system had booted")
    })
}

/// Waits for an installation after the last boot from the disk. A console's log may or may not still have the first one.
fn until_installed_again(web: &Console) {
    let again = || {
        Ok(web.log().rsplit("TREFOIL-READY").next().is_some_and(|it| it.contains("TREFOIL-INSTALLED")).then_some(()))
    };
    until("the CD boots before the disk", BOOT, again).unwrap();
}

pub fn tpm_and_secure_boot() -> Seen {
    const SHOW: &str = "echo $(secure-boot) $(tpm-word).";
    with_image(&format!(r#"cp "$({FOREIGN})" image"#), |lab| {
        let web = lab.console("web");
        lab.ask("flavor create large --vcpus 1 --memory 512M --disk 1G");
        lab.ask("vm create web --image it --flavor large --hardware windows --firmware uefi --wait");
        web.says("TREFOIL-READY host=web ip=10.0.0.2", 0);
        web.types(SHOW, "on no word.");
        web.finds("strings /sys/firmware/efi/efivars/db-* | grep 'Windows UEFI CA 2023'");
        web.types("echo $(tpm-word first; sync).", "first.");
        lab.run("backup create web --wait; network create data --range 10.1.0.0/24; vm add-nic web data --wait");
        web.finds("ping -c 1 -W 2 10.1.0.1");
        lab.run("vm migrate web --wait; vm remove-nic web data --wait");
        let backup = lab.ask("backup list")[0]["name"].as_str().expect("a name").to_owned();
        web.types(SHOW, "on first.");
        web.types("echo $(tpm-word second).", "second.");

        lab.run("vm stop web --wait; vm migrate web --wait; vm start web --wait");
        web.says("boots=2", 0);
        web.types(SHOW, "on second.");

        lab.run(&format!("vm stop web --wait; backup restore {backup} copy --wait"));
        let copy = lab.console("copy");
        copy.says("TREFOIL-READY host=copy", 0);
        copy.types(SHOW, "on first.");
        lab.run(&format!("vm delete copy --wait; backup restore {backup} --in-place --discard-changes --wait"));
        let before = web.log().matches("TREFOIL-READY").count();
        lab.run("vm hardware web --secure-boot off --cards virtio --time-zone Tokyo; vm start web --wait");
        web.says("TREFOIL-READY", before);
        web.types(SHOW, "off first.");
        "all of it".into()
    })
}

pub fn cards() -> Seen {
    with_image(r#"cp "$small" image"#, |lab| {
        let web = lab.console("web");
        let reaches =
            |own: &str, gateway: &str| web.finds(&format!("ip address | grep -q {own}/ && ping -c 1 -W 2 {gateway}"));
        lab.ask("vm create web --image it --flavor it --wait-for guest");
        lab.run("network create data --range 10.1.0.0/24; network create spare --range 10.2.0.0/24");
        lab.run("vm add-nic web data,ip=10.1.0.9 --wait; vm add-nic web spare --wait");
        reaches("10.1.0.9", "10.1.0.1");
        reaches("10.2.0.2", "10.2.0.1");

        // The first of the two goes, so the guest's cards no longer lie where a start would put them.
        lab.run("vm remove-nic web data --wait; network delete data; vm migrate web --wait");
        web.types("echo $(ls /sys/class/net).", "eth0 eth2 lo.");
        reaches("10.2.0.2", "10.2.0.1");
        lab.run("vm remove-nic web spare --wait; vm add-nic web spare,ip=10.2.0.7 --wait");
        reaches("10.2.0.7", "10.2.0.1");
        reaches("10.0.0.2", "10.0.0.1");
        web.types("echo $(cat /data/boots; ls /sys/class/net).", "1 eth0 eth1 lo.");
        "all of it".into()
    })
}
