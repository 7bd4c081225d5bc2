//! Plugs cards into running guests, and changes their discs.
//!
//! A guest has the devices that it was started with, which its record names. Once that may be untrue the record says so, and the
//! scan asks libvirt. So a host of unchanged guests describes none of them.

use std::{path::Path, thread, time::Duration};

use model::{DesiredVm, Hardware, Mac, VmId};
use serde_json::json;
use virt::sys;

use super::{
    super::{
        GuestNic, HypervisorError, Result,
        confinement::{keep_discs, link_discs},
        devices::{Devices, GuestDevices, digest_of},
        domain_xml::{CDROMS, card_xml},
        local_xml::{Local, RunsAs, local_xml},
        volume_xml::{cards, disks},
    },
    Libvirt, Record,
    data_disk::running,
    handle::Handle,
    passthrough::to_qemu,
    volumes::ask_back,
};

const LIVE: u32 = sys::VIR_DOMAIN_AFFECT_LIVE;
/// A guest that boots resets its drives several times.
const TRAY_TRIES: usize = 10;
/// Linux tells a program of a change of its link once a second at most.
const LINK_DOWN: Duration = Duration::from_millis(1500);

impl GuestDevices for Libvirt {
    fn devices(&self, vm: VmId) -> Result<Devices> {
        if let Some(record) = self.dirs.read::<Record>(vm)?.filter(|record| !record.devices_changed) {
            let disks = running::observe(self, vm, None)?;
            return Ok(Devices { cards: parsed(&record.macs), discs: record.discs, disks });
        }
        let gone = || HypervisorError::Transient(format!("{vm} is not on this host"));
        let xml = self.domain(vm)?.ok_or_else(gone)?.xml_at_once()?;
        let macs: Vec<_> = cards(&xml).into_iter().map(|card| card.mac).collect();
        let drives = disks(&xml).into_iter().filter(|disk| disk.is_cdrom);
        let discs = drives.map(|drive| drive.file.as_deref().and_then(digest_of)).collect();
        let devices = Devices { cards: parsed(&macs), discs, disks: running::observe(self, vm, Some(&disks(&xml)))? };
        // Measurements and saved memory go by the record's cards. A start may have replaced the record meanwhile.
        self.amend(vm, |record| {
            if record.devices_changed {
                record.macs = macs;
            }
        })?;
        Ok(devices)
    }

    fn plug_card(&self, vm: VmId, hardware: &Hardware, nic: &GuestNic) -> Result<()> {
        let domain = self.about_to_change(vm)?;
        if alias_of(&domain, nic.mac)?.is_some() {
            return Ok(());
        }
        let xml = card_xml(&self.cluster, hardware, nic);
        domain.call("plugging a card into", |d| d.attach_device_flags(&xml, LIVE))
    }

    fn reconnect_card(&self, vm: VmId, mac: Mac, bridge: &str) -> Result<()> {
        let domain = self.about_to_change(vm)?;
        let xml = describe(&domain)?;
        let card = cards(&xml).into_iter().find(|card| card.mac == mac.to_string());
        let card = card.ok_or_else(|| HypervisorError::Transient(format!("its guest has no NIC {mac}")))?;
        let element = xml[card.element].replace(&format!("bridge='{}'", card.bridge), &format!("bridge='{bridge}'"));
        // Past libvirt, so that no crash leaves the link down in the domain's XML.
        let link = |up| {
            domain.call("switching a link of", |d| to_qemu(d, "set_link", json!({ "name": card.alias, "up": up })))
        };
        link(false)?;
        let moved = domain.call("reconnecting a NIC of", |d| d.update_device_flags(&element, LIVE));
        thread::sleep(LINK_DOWN);
        link(true).and(moved)
    }

    fn unplug_card(&self, vm: VmId, mac: Mac) -> Result<()> {
        let domain = self.about_to_change(vm)?;
        let Some(alias) = alias_of(&domain, mac)? else { return Ok(()) };
        match domain.call("unplugging a card from", |d| ask_back(d, &alias)) {
            Err(_) if alias_of(&domain, mac)?.is_none() => Ok(()),
            other => other,
        }
    }

    fn change_disc(&self, vm: VmId, drive: usize, image: Option<&Path>) -> Result<()> {
        let (domain, folder) = (self.about_to_change(vm)?, self.dirs.dir(vm));
        let xml = describe(&domain)?;
        let found = disks(&xml).into_iter().find(|disk| CDROMS.get(drive) == Some(&disk.target.as_str()));
        let found = found.ok_or_else(|| HypervisorError::Transient("it gets CD drives at its next start".into()))?;
        let discs = link_discs(&folder, &std::array::from_fn(|at| image.filter(|_| at == drive).map(Path::to_owned)))?;
        let runs_as = self.capabilities()?.shared_user.map_or(RunsAs::Agent, RunsAs::Shared);
        let local = Local { runs_as, discs, ..Local::default() };
        let element = local_xml(&xml[found.element], &local)?;
        update_drive(&domain, &found.alias, &element)?;
        keep_discs(&folder, &domain.disks()?.into_iter().filter_map(|disk| disk.file).collect::<Vec<_>>())
    }

    fn fit_running_disks(&self, desired: &DesiredVm) -> Result<()> {
        running::fit(self, &self.about_to_change(desired.vm)?, desired)
    }

    fn unplug_disk(&self, vm: VmId, number: u64) -> Result<()> {
        running::unplug(self, &self.about_to_change(vm)?, vm, number)
    }
}

impl Libvirt {
    /// Returns the domain of a guest that is on. From now on its record does not tell its devices.
    fn about_to_change(&self, vm: VmId) -> Result<Handle<'_>> {
        let (domain, _) = self.running(vm)?;
        self.amend(vm, |record| record.devices_changed = true)?;
        Ok(domain)
    }
}

/// Gives a drive the disc that `element` names.
///
/// A guest's reset of the drive closes an open tray, and QEMU sends no event for that. libvirt then takes the tray for open, and
/// never opens it again. So the agent opens it.
fn update_drive(domain: &Handle, alias: &str, element: &str) -> Result<()> {
    let flags = LIVE | sys::VIR_DOMAIN_DEVICE_MODIFY_FORCE;
    let update = || domain.call("changing a disc of", |d| d.update_device_flags(element, flags));
    let open = json!({ "id": alias, "force": true });
    for _ in 0..TRAY_TRIES {
        match update() {
            // The error has no code of its own.
            Err(error) if error.to_string().contains("is not open") => {
                domain.call("opening a tray of", |d| to_qemu(d, "blockdev-open-tray", open.clone()))?;
            }
            other => return other,
        }
    }
    update()
}

fn describe(domain: &Handle) -> Result<String> {
    domain.call("describing", |d| d.xml_desc(0))
}

/// Returns libvirt's name for a card of the guest; `None` if it has no such card.
fn alias_of(domain: &Handle, mac: Mac) -> Result<Option<String>> {
    Ok(cards(&describe(domain)?).into_iter().find(|card| card.mac == mac.to_string()).map(|card| card.alias))
}

fn parsed<T: FromIterator<Mac>>(macs: &[String]) -> T {
    macs.iter().filter_map(|text| text.parse().ok()).collect()
}
