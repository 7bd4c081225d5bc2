//! Tests the cards and the CD drives of a running guest.

use std::{fs, path::PathBuf};

use model::{Digest, Hardware, Mac, NetworkId};

use super::{Subject, wait};
use crate::hypervisor::{GuestNic, GuestSpec, devices::Media};

pub fn cards_and_discs_change_while_it_runs(subject: &Subject) {
    let h = (subject.open)();
    let [(first, first_file), (second, second_file)] = [1, 2].map(|byte| disc(subject, byte));
    let hardware = Hardware { peripherals: true, ..subject.spec.hardware.clone() };
    let media = Media { cdroms: [Some(first_file), None], ..Media::default() };
    let (spec, vm) = (GuestSpec { hardware, media, ..subject.spec.clone() }, subject.spec.vm);
    let bridge = spec.nics.first().map(|nic| nic.bridge.clone()).unwrap_or_default();
    let card = GuestNic { network: NetworkId(2), mac: Mac([2, 0x54, 0, 0, 9, 9]), bridge, mtu: 1450, slot: 7 };
    h.make_disk(&spec).expect("make the disk");
    assert!(h.plug_card(vm, &spec.hardware, &card).is_err(), "a guest that is off takes no card");
    h.start(&spec).expect("start");
    let at_start = h.devices(vm).expect("devices");
    assert_eq!((at_start.cards.len(), &at_start.discs[..]), (spec.nics.len(), &[Some(first), None][..]));

    for _ in 0..2 {
        h.plug_card(vm, &spec.hardware, &card).expect("plug a card in, also one that it has");
        h.change_disc(vm, 0, None).expect("eject, also from an empty drive");
        h.change_disc(vm, 1, Some(&second_file)).expect("insert, also the disc that is in");
    }
    drop(h);
    let h = (subject.open)();
    let changed = h.devices(vm).expect("devices");
    assert!(changed.cards.contains(&card.mac) && changed.cards.len() == spec.nics.len() + 1, "{changed:?}");
    assert_eq!(changed.discs, [None, Some(second)], "another agent finds the discs");
    h.unplug_card(vm, Mac([2, 0x54, 0, 0, 9, 8])).expect("a card that it does not have is gone already");
    if subject.hears_power_button {
        wait("the guest gives the card back", || {
            h.unplug_card(vm, card.mac).expect("ask for the card");
            h.devices(vm).expect("devices").cards == at_start.cards
        });
    }

    h.power_off(vm).expect("switch off");
    h.start(&subject.spec).expect("start without drives");
    let plain = h.devices(vm).expect("devices");
    assert_eq!((plain.cards, plain.discs), (at_start.cards, vec![]), "a start gives it what its spec says");
    assert!(h.change_disc(vm, 0, Some(&second_file)).is_err(), "there is no drive");
    h.remove(vm).expect("remove");
}

/// Stores a small image as an image store does.
fn disc(subject: &Subject, byte: u8) -> (Digest, PathBuf) {
    let (bytes, store) = ([byte; 64 << 10], subject.dir.join("discs-store"));
    let digest = Digest::of(&bytes);
    fs::create_dir_all(&store).and_then(|()| fs::write(store.join(digest.to_string()), bytes)).expect("a disc");
    (digest, store.join(digest.to_string()))
}
