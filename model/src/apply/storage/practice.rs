//! Turns a restored cloud into a practice, which runs beside its living site (ADR 0139).

use crate::{Cause, Rejection, State, offsite::practice_id};

impl State {
    pub(super) fn begin_practice(&mut self) -> Result<(), Rejection> {
        if self.is_practice() || !self.nodes.is_empty() || self.offsite().is_none_or(|it| it.restored_from.is_none()) {
            return Err(Rejection::Stale("a practice begins right after a restore".into()));
        }
        self.cluster_mut(|cluster| cluster.id = practice_id(&cluster.id));
        for key in self.receivers.iter().map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.remove_receiver(&key);
        }
        let site_cephs = self.storage_pools.values().map(|pool| pool.fsid.clone()).collect();
        self.offsite_stores.update(&0, |it| (it.site_cephs, it.drill) = (site_cephs, None));
        Ok(())
    }

    pub(in crate::apply) fn must_not_be_practice(&self, why: &str) -> Result<(), Rejection> {
        match self.is_practice() {
            true => Err(Cause::NotUnderWay.refusal(format!("this cloud is a practice restore: {why}"))),
            false => Ok(()),
        }
    }
}
