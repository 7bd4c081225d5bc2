//! Chains of incremental backups.

use std::{collections::BTreeSet, iter};

use crate::frozen::{Digest, Image, ImageId, Rejection, State, Vm, setting};

impl State {
    pub fn chain<'a>(&'a self, image: &'a Image) -> impl Iterator<Item = &'a Image> {
        iter::successors(Some(image), |image| self.images.get(&image.backup?.parent?))
    }

    pub fn increments_of(&self, image: ImageId) -> impl Iterator<Item = &Image> {
        self.index.increments.get(&image).into_iter().flatten().filter_map(|id| self.images.get(id))
    }

    pub(super) fn parent_of(&self, vm: &Vm, digest: Digest, virtual_bytes: u64) -> Result<&Image, Rejection> {
        let stale = |why: &str| Rejection::Stale(why.into());
        let found = self.backups_of(vm.id).rev().find(|image| image.digest == digest);
        let parent = found.ok_or_else(|| stale("the backup that it stands on was deleted meanwhile"))?;
        if parent.virtual_bytes != virtual_bytes {
            return Err(stale("the disk is of another length than the backup that it stands on"));
        }
        if self.chain(parent).count() as u64 >= setting::MOST_FULL_EVERY {
            return Err(Rejection::Stale(format!("{} has as many increments as a chain may have", parent.name)));
        }
        Ok(parent)
    }

    pub(super) fn stood_upon(&self, image: ImageId) -> Option<String> {
        self.increments_of(image).next().map(|child| format!("backup {} stands on it", child.name))
    }

    pub(super) fn dispensable(&self, beyond: &[ImageId]) -> BTreeSet<ImageId> {
        let mut gone = BTreeSet::new();
        for id in beyond.iter().rev() {
            let used = self.vms_of_image(*id) > 0 || self.index.rehearsing.contains(id);
            if !used && self.increments_of(*id).all(|child| gone.contains(&child.id)) {
                gone.insert(*id);
            }
        }
        gone
    }

    pub(super) fn with_increments(&self, image: ImageId) -> BTreeSet<ImageId> {
        let (mut all, mut open) = (BTreeSet::new(), vec![image]);
        while let Some(id) = open.pop() {
            if all.insert(id) {
                open.extend(self.increments_of(id).map(|child| child.id));
            }
        }
        all
    }
}
