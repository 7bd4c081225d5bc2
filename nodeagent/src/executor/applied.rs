//! Changes networks without the hypervisor, and tells the quorum what is not applied (ADR 0119).

use std::{
    collections::BTreeMap,
    io, iter,
    time::{Duration, Instant},
};

use model::{
    Assignment, Item, Mac, NetworkId, Unapplied, VmId,
    steps::{ObservedPower, Subject, is_swept},
};

use super::{Executor, act::shortened};
use crate::{clock, network::NetworkError};

/// A restart of libvirtd takes less, and is not reported.
const RESTART: Duration = Duration::from_secs(5);

/// The taps that running guests have had, each with the time since which it is gone.
#[derive(Default)]
pub(super) struct Taps(BTreeMap<(VmId, Mac), Option<Instant>>);

impl Taps {
    fn see(&mut self, cards: impl Iterator<Item = (VmId, Mac)>, exists: impl Fn(Mac) -> bool, now: Instant) {
        let gone =
            |card: (VmId, Mac)| Some((card, if exists(card.1) { None } else { self.0.get(&card)?.or(Some(now)) }));
        self.0 = cards.filter_map(gone).collect();
    }

    /// A guest that stops loses its taps before a scan shows it as stopped, so a loss has to last.
    fn lost(&self, now: Instant) -> impl Iterator<Item = Unapplied> {
        self.0.iter().filter(move |(_, gone)| gone.is_some_and(|since| now >= since + RESTART)).map(|((vm, mac), _)| {
            Unapplied {
                item: Item::Vm(*vm),
                why: format!("the tap of its card {mac} was deleted; move the machine, or stop and start it"),
            }
        })
    }
}

impl Executor {
    pub(super) fn see_taps(&mut self) {
        let runs = |vm| self.ledger.observed().guests.get(&vm).is_some_and(|it| it.power == ObservedPower::Running);
        let vms = self.ledger.assignment().into_iter().flat_map(|it| &it.vms).filter(|it| runs(it.vm));
        let cards = vms.flat_map(|it| it.nics.iter().map(|nic| (it.vm, nic.mac)));
        self.taps.see(cards, |mac| self.host.network.has_tap(mac), Instant::now());
    }

    pub(super) fn see_networks(
        &mut self,
        found: Result<BTreeMap<NetworkId, bool>, NetworkError>,
        under: Option<&Assignment>,
    ) {
        let found = found.inspect_err(|error| tracing::warn!(%error, "the networks of this host cannot be seen"));
        let is_whole = found.is_ok();
        // Without a result it goes on as if there were no networks. That is safe: creating an existing network changes nothing, and
        // none is removed.
        self.ledger.see_networks(found.unwrap_or_default(), under);
        // No network was being created during the scan. Networks created later belong to this assignment or a newer one.
        if let Some(assignment) = self.ledger.assignment().filter(|it| is_whole && is_swept(it, self.ledger.observed()))
        {
            self.host.view.set_swept(assignment.generation);
            self.ledger.routed_generation().into_iter().for_each(|generation| self.host.view.set_routed(generation));
        }
    }

    pub(super) fn lose_sight(&mut self, since: Instant, error: String) {
        self.blind.get_or_insert_with(|| {
            tracing::error!(error, "the guests of this host cannot be seen; nothing is done or said about them");
            (since, shortened(&error))
        });
        self.host.view.set_machines(Some(Vec::new()));
    }

    pub(super) fn reconcile_networks(&mut self) {
        if let Some(assignment) = self.ledger.assignment().filter(|_| !self.host.shutdown.has_begun()).cloned() {
            self.ledger
                .turn_networks(clock::boottime_millis())
                .into_iter()
                .for_each(|step| self.begin(&assignment, step));
        }
        self.tell_unapplied();
    }

    /// Other steps count as running until the scan has ended, because it may be older than their effect.
    pub(super) fn finish_network_steps(&mut self) -> io::Result<()> {
        for ended in iter::from_fn(|| self.done.try_recv().ok()).collect::<Vec<_>>() {
            match ended.step.subject() {
                Some(Subject::Network(_)) => self.finish(ended)?,
                _ => drop(self.done_sender.send(ended)),
            }
        }
        Ok(())
    }

    pub(super) fn tell_unapplied(&self) {
        let blind = self.blind.iter().filter(|(since, _)| since.elapsed() >= RESTART);
        let blind = blind.map(|(_, why)| Unapplied { item: Item::Guests, why: why.clone() });
        let of_guests = self.taps.lost(Instant::now()).chain(self.thaws.failed());
        self.outbox.unapplied(blind.chain(self.ledger.unapplied()).chain(of_guests).collect());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tap_is_lost_if_it_was_there_and_stays_away_while_its_guest_runs() {
        let (mut taps, mut now) = (Taps::default(), Instant::now());
        let scans = [(true, false), (true, false), (true, true), (true, false), (true, false), (false, false)];
        let lost = scans.map(|(runs, exists)| {
            now += RESTART;
            taps.see(runs.then_some((VmId(1), Mac([2; 6]))).into_iter(), |_| exists, now);
            taps.lost(now).count()
        });
        assert_eq!(lost, [0, 0, 0, 0, 1, 0]);
    }
}
