//! Says what commands would destroy, by applying them to a copy of the state (ADR 0149).

use std::collections::BTreeSet;

use crate::{
    DataDisk, DeviceChange, Entry, ImageId, Noun, Owned, Rejection, Stage, State, Timestamp, Vm, VmId, Volume,
    VolumeId, Wanted,
    amount::size_text,
    moment::moment_text,
    safety::{Disk, DiskCopy},
    state::Change,
};

mod scaling_groups;

crate::words! {
    /// What becomes of a thing.
    Outcome {
        Deleted = "deleted",
        /// It goes on with other data.
        Replaced = "replaced",
        /// It stays without its VM, and is still billed.
        Detached = "detached",
        Created = "created",
        /// It loses a setting or a part that holds no data. The kind is the command's name in the audit trail.
        Changed = "changed",
        /// It stays, and lacks something that it uses.
        Affected = "affected",
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consequence {
    pub outcome: Outcome,
    /// The word of a [`Noun`], or `disk`, `former-disk` or `copy` for a part of a VM or a volume.
    pub kind: &'static str,
    pub id: String,
    pub name: String,
    /// It has data of which no copy is left.
    pub loses_data: bool,
    /// What is left of its data, or where the new data comes from.
    pub note: String,
}

/// Applies the entries to a copy of the state at `index`, and lists what they have done. Deletions that wait count as done.
///
/// # Errors
/// The first refusal.
pub fn dry_run(mut after: State, index: u64, entries: &[Entry]) -> Result<Vec<Consequence>, Rejection> {
    // Deletions that waited before are not these commands' doing.
    let earlier = after.index.waiting_deletions.clone();
    after.note_changes();
    let before = &after.clone();
    for (index, entry) in (index + 1..).zip(entries) {
        after.apply(index, entry)?;
    }
    let leaving = scaling_groups::leaving_members(before, &after, entries);
    after.assume_members_deleted(index + entries.len() as u64, leaving.iter().map(|it| (it.group, it.vm)));
    let waiting = after.index.waiting_deletions.iter().copied().filter(|vm| !earlier.contains(vm)).collect();
    after.assume_copies_safe(index + entries.len() as u64, &waiting);
    let changes = after.note_changes();
    let mut states = Difference { before, after: &after, waiting, found: Vec::new() };
    changes.iter().for_each(|change| states.describe(change));
    states.of_attachments(&changes);
    let is_empty = states.found.is_empty();
    for subject in entries.iter().filter_map(|entry| before.before_audit(entry)) {
        if is_empty {
            states.add(Outcome::Changed, subject.action, &subject.id, &subject.name);
        } else if let Some(unnamed) = states.found.iter_mut().find(|it| it.id == subject.id && it.name == it.id) {
            unnamed.name = subject.name;
        }
    }
    states.of_scaling_groups(&leaving);
    Ok(states.found)
}

struct Difference<'a> {
    before: &'a State,
    after: &'a State,
    /// The VMs whose deletion waits for a copy.
    waiting: BTreeSet<VmId>,
    found: Vec<Consequence>,
}

impl Difference<'_> {
    fn describe(&mut self, Change { noun, id, present, .. }: &Change) {
        let number = number_of(id);
        match noun {
            Noun::Vm => self.of_vm(VmId(number)),
            Noun::Volume => self.of_volume(VolumeId(number)),
            Noun::Image => self.of_image(ImageId(number)),
            Noun::VolumeSnapshot => self.of_volume_snapshot(number),
            Noun::FloatingIp if *present => self.of_floating_ip(number),
            _ if *present => {}
            _ => {
                let name = self.before.holder_of(*noun, number).filter(|_| State::id_text(*noun, number) == *id);
                self.add(Outcome::Deleted, noun.word(), id, &name.map_or_else(|| id.clone(), |it| it.1));
            }
        }
    }

    /// Describes what deleted VMs have. Those rows change only when a VM's host has ended it.
    fn of_attachments(&mut self, changes: &[Change]) {
        let (before, changed): (_, BTreeSet<&str>) = (self.before, changes.iter().map(|it| it.id.as_str()).collect());
        let is_deleted = |it: &&Consequence| it.outcome == Outcome::Deleted && it.kind == Noun::Vm.word();
        let vms: Vec<VmId> = self.found.iter().filter(is_deleted).map(|it| VmId(number_of(&it.id))).collect();
        for vm in vms {
            for volume in before.volumes_of(vm).filter(|it| !changed.contains(&*it.id.to_string())) {
                self.of_volume(volume.id);
            }
            if let Some(address) = before.floating_ip_of(vm).filter(|it| !changed.contains(&*it.id.to_string())) {
                self.of_floating_ip(address.id.0);
            }
            let Some(row) = before.vms().get(&vm) else { continue };
            let balancers = before.balancers_of(vm).map(|it| (Noun::Balancer, it.id.to_string(), &it.name));
            let groups = before.target_groups_of(vm).map(|it| (Noun::TargetGroup, it.id.to_string(), &it.name));
            for (noun, id, name) in balancers.chain(groups) {
                self.loses(noun, &id, name, &row.name);
            }
            for network in row.nics.iter().filter_map(|nic| before.networks().get(&nic.network)) {
                for (part, _) in network.addressing.parts_of(vm).into_iter().filter(|(_, has)| *has) {
                    let lost = format!("the {} of {}", part.replace("-ips", " IPs"), row.name);
                    self.loses(Noun::Network, &network.id.to_string(), &network.name(), &lost);
                }
            }
        }
    }

    /// Notes that a resource loses something, in one line for all that it loses.
    fn loses(&mut self, noun: Noun, id: &str, name: &str, what: &str) {
        match self.found.iter_mut().find(|it| it.id == id) {
            Some(it) if it.outcome == Outcome::Affected => it.note = format!("{}, {what}", it.note),
            Some(_) => {}
            None => self.add(Outcome::Affected, noun.word(), &id, name).note = format!("it loses {what}"),
        }
    }

    fn add(&mut self, outcome: Outcome, kind: &'static str, id: &impl ToString, name: &str) -> &mut Consequence {
        let (id, name, at) = (id.to_string(), name.into(), self.found.len());
        self.found.push(Consequence { outcome, kind, id, name, loses_data: false, note: String::new() });
        &mut self.found[at]
    }

    /// Says whether the disks' present data is lost, and what is left of it.
    fn left_of(&self, disks: impl IntoIterator<Item = Disk>) -> (bool, String) {
        let is_left = |copy: &DiskCopy| self.after.outlasts(copy, &BTreeSet::new());
        let with_data = disks.into_iter().filter(|disk| self.before.holds_data(*disk));
        let left = with_data.map(|disk| self.before.copies_of(disk).into_iter().find(is_left));
        match left.map(|copy| copy.map(|it| (it.is_current, it.taken_at))).min() {
            None => (false, String::new()),
            Some(None) => (true, "it has no backup or snapshot".into()),
            Some(Some((true, _))) => (false, "a backup or snapshot has all its data".into()),
            Some(Some((false, at))) => (true, format!("its newest copy is of {}", time_text(at))),
        }
    }

    fn of_vm(&mut self, id: VmId) {
        let is_there = |vm: &&Vm| vm.wanted != Wanted::Deleted;
        let (old, new) = (self.before.vms().get(&id).filter(is_there), self.after.vms().get(&id).filter(is_there));
        let Some(old) = old else {
            if let Some(new) = new {
                self.add(Outcome::Created, Noun::Vm.word(), &id, &new.name).note = self.source_of(new.base());
            }
            return;
        };
        let is_deleted_copy = |it: &crate::Image| it.hidden && it.backup.is_some();
        let (loses_data, left) = match self.before.images().get(&old.base()).filter(|it| is_deleted_copy(it)) {
            Some(base) if old.never_ran && !self.before.has_only_volumes(old) => {
                (true, format!("only it still has the data of {}", base.name))
            }
            _ => self.left_of([Disk::Local(id)]),
        };
        let kept = new.map_or(&[][..], |it| &it.set_aside);
        match new {
            None => {
                let waits = self.waiting.contains(&id);
                let found = self.add(Outcome::Deleted, Noun::Vm.word(), &id, &old.name);
                (found.loses_data, found.note) = if waits { (false, WAITS.into()) } else { (loses_data, left) };
                let vm = found.clone();
                let of_disk = |name| Consequence { kind: "disk", name: format!("{}/{name}", old.name), ..vm.clone() };
                self.found.extend(old.disks.iter().map(|disk| of_disk(&disk.name)));
            }
            Some(new) if new.loss != old.loss || new.base() != old.base() => {
                let is_set_aside = kept.iter().any(|it| !old.set_aside.contains(it));
                let aside = if is_set_aside { "the present ones are set aside".into() } else { left };
                let note = [self.source_of(new.base()), aside].into_iter().filter(|it| !it.is_empty());
                let found = self.add(Outcome::Replaced, "disk", &id, &old.name);
                (found.loses_data, found.note) = (loses_data, note.collect::<Vec<_>>().join("; "));
            }
            Some(new) if new.placement.is_none() && self.before.holds_data(Disk::Local(id)) => {
                let found = self.add(Outcome::Deleted, "disk", &id, &old.name);
                (found.loses_data, found.note) = (loses_data, left);
            }
            Some(new) => {
                // A guest that runs must first let go of its disk.
                let has = |vm: &Vm, (number, disk): &(u64, DataDisk)| {
                    vm.disks.iter().any(|it| it.name == disk.name)
                        && !vm.devices.pending.contains(&DeviceChange::RemoveDisk(*number))
                };
                for (_, disk) in old.disks.list.iter().filter(|it| has(old, it) && !has(new, it)) {
                    let found = self.add(Outcome::Deleted, "disk", &id, &format!("{}/{}", old.name, disk.name));
                    (found.loses_data, found.note) = (loses_data, left.clone());
                }
            }
        }
        for disk in old.set_aside.iter().filter(|it| !kept.contains(it)) {
            let note = format!("{}, set aside at {}", size_text(disk.bytes), time_text(disk.since));
            let found = self.add(Outcome::Deleted, "former-disk", &id, &old.name);
            (found.loses_data, found.note) = (true, note);
        }
        let goes_on = self.waiting.contains(&id) || new.is_some_and(|it| it.backups.pending().is_some());
        if old.backups.pending().is_some() && !goes_on {
            self.add(Outcome::Deleted, "copy", &id, &old.name).note = "it is still being made".into();
        }
    }

    fn source_of(&self, image: ImageId) -> String {
        let Some(image) = self.after.images().get(&image) else { return "blank".into() };
        let is_copy = image.backup.is_some() || image.of_volume.is_some();
        let taken = is_copy.then(|| format!(", taken at {}", time_text(crate::offsite::taken_at(image))));
        format!("from {}{}", image.name, taken.unwrap_or_default())
    }

    fn of_volume(&mut self, id: VolumeId) {
        let is_there = |row: &&Volume| row.target_of.is_none() && row.stage != Stage::Deleting && !row.deletion_waits;
        let (old, new) = (self.before.volumes().get(&id).filter(is_there), self.after.volumes().get(&id));
        let kind = Noun::Volume.word();
        let Some(old) = old else {
            if let Some(new) = new.filter(is_there) {
                let snapshot = self.after.source_snapshot(new);
                let snapshot = snapshot.map(|it| format!("from {}, taken at {}", it.name, time_text(it.created_at)));
                let note = snapshot.or_else(|| Some(self.source_of(new.source.image()?))).unwrap_or_default();
                self.add(Outcome::Created, kind, &id, &new.name).note = note;
            }
            return;
        };
        let has_lost_vm = |vm| self.after.vms().get(&vm).is_none_or(|it| it.wanted == Wanted::Deleted);
        match new {
            Some(new) if new.deletion_waits => self.add(Outcome::Deleted, kind, &id, &old.name).note = WAITS.into(),
            Some(new) if new.stage == Stage::Ready || new.stage == old.stage => {
                if old.vm().is_some_and(|vm| new.vm().is_none() || has_lost_vm(vm)) {
                    self.add(Outcome::Detached, kind, &id, &new.name);
                }
            }
            _ => {
                let waits = old.vm().is_some_and(|vm| self.waiting.contains(&vm)) && !old.backups.excluded;
                let left = if waits { (false, WAITS.into()) } else { self.left_of([Disk::Volume(id)]) };
                let found = self.add(Outcome::Deleted, kind, &id, &old.name);
                (found.loses_data, found.note) = left;
            }
        }
    }

    fn of_image(&mut self, id: ImageId) {
        let Some(old) = self.before.images().get(&id).filter(|it| it.is_listed()) else { return };
        if self.after.images().get(&id).is_some_and(|it| it.is_listed()) {
            return;
        }
        let is_listed = |it: &crate::Image| it.is_listed();
        let (kind, is_last) = match (old.backup, old.of_volume) {
            (Some(of), _) => {
                let is_gone = self.after.vms().get(&of.vm).is_none_or(|it| it.wanted == Wanted::Deleted);
                (
                    if of.snapshot { "snapshot" } else { "backup" },
                    is_gone && !self.after.backups_of(of.vm).any(is_listed),
                )
            }
            (_, Some(of)) => ("backup", self.is_gone_with_all_copies(of.volume)),
            _ => (Noun::Image.word(), false),
        };
        let found = self.add(Outcome::Deleted, kind, &id, &old.name);
        if is_last {
            (found.loses_data, found.note) = (true, LAST.into());
        }
    }

    fn of_volume_snapshot(&mut self, number: u64) {
        let [old, new] = [self.before, self.after].map(|state| {
            let row = state.volume_snapshots().get(&crate::VolumeSnapshotId(number));
            row.filter(|it| it.stage != Stage::Deleting && it.is_listed())
        });
        let Some(old) = old.filter(|_| new.is_none()) else { return };
        let is_last = self.is_gone_with_all_copies(old.volume);
        let found = self.add(Outcome::Deleted, Noun::VolumeSnapshot.word(), &old.id, &old.name);
        if is_last {
            (found.loses_data, found.note) = (true, LAST.into());
        }
    }

    fn is_gone_with_all_copies(&self, volume: VolumeId) -> bool {
        self.after.volumes().get(&volume).is_none_or(|it| it.stage != Stage::Ready)
            && !self.after.backups_of_volume(volume).any(crate::Image::is_listed)
            && self.after.snapshots_of(volume).all(|it| it.stage == Stage::Deleting)
    }

    fn of_floating_ip(&mut self, number: u64) {
        let [old, new] = [self.before, self.after].map(|state| state.floating_ips().get(&crate::FloatingIpId(number)));
        let is_gone = |vm| self.after.vms().get(&vm).is_none_or(|it| it.wanted == Wanted::Deleted);
        if let Some((old, new)) = old.zip(new)
            && old.vm.is_some()
            && new.vm.is_none_or(is_gone)
        {
            self.add(Outcome::Detached, Noun::FloatingIp.word(), &old.id, &old.name());
        }
    }
}

const LAST: &str = "it is the last copy of what it was taken from";
const WAITS: &str = "once the copy that is under way is safe";

fn number_of(id: &str) -> u64 {
    id.rsplit('-').next().and_then(|it| it.parse().ok()).unwrap_or_default()
}

fn time_text(at: Timestamp) -> String {
    moment_text(at.0)
}
