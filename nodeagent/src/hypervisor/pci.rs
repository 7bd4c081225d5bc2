//! Lists a host's PCI devices from sysfs, and finds those that the host uses.

use std::{
    fs::{self, File},
    io::ErrorKind,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use model::{Hardware, PciDevice, PciFunction, check_unit};

use super::{HypervisorError, Result};

/// Refuses a guest whose units are not all there, as they were recorded.
///
/// # Errors
/// With the cause.
pub fn must_have(hardware: &Hardware, devices: impl FnOnce() -> Vec<PciDevice>) -> Result<()> {
    if hardware.devices.is_empty() {
        return Ok(());
    }
    if hardware.units.len() < hardware.devices.iter().map(|it| it.count as usize).sum() {
        return Err(HypervisorError::Permanent("the host has too few devices of its classes".into()));
    }
    let devices = devices();
    hardware.units.iter().try_for_each(|unit| check_unit(&devices, unit)).map_err(HypervisorError::Transient)
}

/// Lists the devices by address, without bridges. `system` is the root of the host's file system.
pub fn devices(system: &Path) -> Vec<PciDevice> {
    let uses = uses(system);
    let all: Vec<_> = entries(&system.join("sys/bus/pci/devices")).iter().filter_map(|it| device(it, &uses)).collect();
    // A server has hundreds of its processors' own. They matter only in the group of another device.
    let is_beside =
        |own: &PciDevice| own.group.is_some() && all.iter().any(|it| it.group == own.group && it.kind != "system");
    all.iter().filter(|it| it.kind != "system" || is_beside(it)).cloned().collect()
}

fn device(dir: &Path, uses: &[(PathBuf, String)]) -> Option<PciDevice> {
    let class = value(dir, "class");
    let kind = match class.get(..2)? {
        "06" if class.starts_with("0604") => return None,
        "01" => "storage",
        "02" => "network",
        "03" => "display",
        "04" => "multimedia",
        "05" | "06" | "08" | "11" | "13" => "system",
        "12" => "accelerator",
        _ => "other",
    };
    let linked = |link| fs::read_link(dir.join(link)).map(|to| name(&to)).unwrap_or_default();
    let driver = linked("driver");
    let is_driven = !["", "vfio-pci", "pci-stub"].contains(&&*driver);
    let used_for = match uses.iter().find(|(path, _)| path.starts_with(dir)) {
        Some((_, what)) => what.clone(),
        None if kind == "system" => "it is a part of the chipset".into(),
        None if !["", "0"].contains(&&*value(dir, "sriov_numvfs")) => "it has virtual functions".into(),
        // Taking such a device from its driver can hang the host.
        None if is_driven && ["display", "accelerator"].contains(&kind) => {
            format!("its driver is {driver}, not vfio-pci")
        }
        None if driver.is_empty() && value(dir, "boot_vga") == "1" => "it shows the host's console".into(),
        None => String::new(),
    };
    let [vendor, device, maker, product] =
        ["vendor", "device", "subsystem_vendor", "subsystem_device"].map(|it| value(dir, it));
    let function = PciFunction { address: name(dir), ids: format!("{vendor}:{device}/{maker}:{product}") };
    let (group, can_reset) = (linked("iommu_group").parse().ok(), dir.join("reset").exists());
    Some(PciDevice { function, kind: kind.into(), driver, group, can_reset, used_for })
}

/// Lists the interfaces and disks that are in use, by their paths in sysfs.
fn uses(system: &Path) -> Vec<(PathBuf, String)> {
    let is_up = |dir: &Path| u32::from_str_radix(&value(dir, "flags"), 16).is_ok_and(|flags| flags & 1 == 1);
    let of = |class: &str| {
        let is_virtual = |dir: &PathBuf| dir.starts_with(system.join("sys/devices/virtual"));
        let mut all = entries(&system.join(class));
        all.retain(|dir| !is_virtual(dir));
        all.into_iter()
    };
    let cards =
        of("sys/class/net").filter(|dir| is_up(dir) || dir.join("master").exists()).map(|dir| (name(&dir), dir));
    // Without an IOMMU nothing can be passed, so no disk is opened.
    let has_iommu = !entries(&system.join("sys/kernel/iommu_groups")).is_empty();
    let disks = of("sys/block").filter(|_| has_iommu).map(|dir| (disk_name(&dir), dir));
    let disks = disks.filter(|(disk, _)| is_claimed(&system.join("dev").join(disk)));
    let cards = cards.map(|(card, dir)| (dir, format!("its interface {card} is up, or in a bridge or bond")));
    cards.chain(disks.map(|(disk, dir)| (dir, format!("its disk {disk} is mounted or claimed")))).collect()
}

/// With NVMe's multipath, the controller has `nvme0c1n1`, and the device file is `nvme0n1`.
fn disk_name(dir: &Path) -> String {
    let own = name(dir);
    let shared = own.split_once('c').filter(|_| own.starts_with("nvme"));
    shared.map_or(own.clone(), |(head, rest)| head.to_owned() + rest.trim_start_matches(|c: char| c.is_ascii_digit()))
}

/// Mounts, swap, LVM, RAID, ZFS and Ceph all claim their disk, also through a partition.
fn is_claimed(disk: &Path) -> bool {
    let opened = File::options().read(true).custom_flags(nix::libc::O_EXCL | nix::libc::O_NONBLOCK).open(disk);
    opened.is_err_and(|error| error.kind() != ErrorKind::NotFound)
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let mut all: Vec<_> =
        fs::read_dir(dir).into_iter().flatten().filter_map(|it| it.ok()?.path().canonicalize().ok()).collect();
    all.sort_by_key(|path| name(path));
    all
}

fn name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into()
}

fn value(dir: &Path, file: &str) -> String {
    fs::read_to_string(dir.join(file)).unwrap_or_default().trim().trim_start_matches("0x").into()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_unit_is_a_whole_group_that_the_host_does_not_use() {
        let system = tempfile::tempdir().unwrap();
        let all = [
            ("00:01.0", "060400", 1, "pcieport"),
            ("01:00.0", "030200", 1, "vfio-pci"),
            ("01:00.1", "040300", 1, "snd_hda_intel"),
            ("02:00.0", "030000", 2, "nouveau"),
            ("03:00.0", "010802", 3, "nvme"),
            ("03:00.1", "060100", 3, "lpc_ich"),
        ];
        for (address, class, group, driver) in all {
            let dir = system.path().join(format!("sys/bus/pci/devices/0000:{address}"));
            fs::create_dir_all(&dir).unwrap();
            fs::write(dir.join("class"), format!("0x{class}\n")).unwrap();
            fs::write(dir.join("reset"), "").unwrap();
            symlink(format!("../{group}"), dir.join("iommu_group")).unwrap();
            symlink(format!("../{driver}"), dir.join("driver")).unwrap();
        }
        let unit = |typed| model::unit_at(&devices(system.path()), typed).map(|functions| functions.len());
        assert_eq!(unit("01:00"), Ok(2));
        assert_eq!(unit("02:00.0"), Err("the host uses it: its driver is nouveau, not vfio-pci".into()));
        assert!(unit("0000:03:00").unwrap_err().starts_with("the host uses 0000:03:00.1 of its IOMMU group"));
        assert_eq!(["nvme0c12n1", "nvme0n1", "sdc"].map(|it| disk_name(Path::new(it))), ["nvme0n1", "nvme0n1", "sdc"]);
    }
}
