//! Plugs cards into simulated guests, and changes their discs.

use std::path::Path;

use model::{Hardware, Mac, VmId};

use super::{
    super::{
        GuestNic, HypervisorError, Result,
        devices::{Devices, GuestDevices, digest_of},
    },
    Simulated,
    record::SimGuest,
    volumes::PLUG_MILLIS,
};

impl GuestDevices for Simulated {
    fn devices(&self, vm: VmId) -> Result<Devices> {
        let of = |guest: &SimGuest| Devices { cards: guest.macs.iter().copied().collect(), discs: guest.discs.clone() };
        Ok(self.lock().guests.get(&vm).map(of).unwrap_or_default())
    }

    fn plug_card(&self, vm: VmId, _hardware: &Hardware, nic: &GuestNic) -> Result<()> {
        self.delay(PLUG_MILLIS);
        self.chance("plugging the card in")?;
        self.change_devices(vm, |guest| {
            if !guest.macs.contains(&nic.mac) {
                guest.macs.push(nic.mac);
            }
            Ok(())
        })
    }

    fn unplug_card(&self, vm: VmId, mac: Mac) -> Result<()> {
        self.change_devices(vm, |guest| {
            if guest.runs() && !guest.keeps_cards {
                guest.macs.retain(|other| *other != mac);
            }
            Ok(())
        })
    }

    fn change_disc(&self, vm: VmId, drive: usize, image: Option<&Path>) -> Result<()> {
        self.change_devices(vm, |guest| {
            let lacks = || HypervisorError::Transient("it gets CD drives at its next start".into());
            *guest.discs.get_mut(drive).ok_or_else(lacks)? = image.and_then(digest_of);
            Ok(())
        })
    }
}

impl Simulated {
    fn change_devices(&self, vm: VmId, change: impl FnOnce(&mut SimGuest) -> Result<()>) -> Result<()> {
        let mut state = self.look()?;
        let guest = self.running(&mut state, vm)?;
        change(guest)?;
        self.dirs.write(vm, guest)
    }
}
