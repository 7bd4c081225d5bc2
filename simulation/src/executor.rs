//! Connects the product's `Ledger` to a simulated host: inspects the host for the ledger, and starts the steps that the ledger
//! chooses.

use std::sync::Arc;

use model::{
    Assignment, Power, Report, VmId,
    steps::{Fault, FaultKind, Scan, ScannedStorage, Step, Subject, is_swept, strays},
};

use crate::{agent::Agent, controller::true_wall, coverage, dice::MILLI, host::Host, surroundings::Surroundings};

/// Shorter than in the real agent, which also scans at once after an event.
const SCAN_PERIOD: u64 = 400 * MILLI;
const SAVE_PERIOD: u64 = 5000 * MILLI;
const PROBE_PERIOD: u64 = 5000 * MILLI;

impl Agent {
    pub(crate) fn obey(&mut self, around: &mut Surroundings, host: &mut Host, new: Assignment) {
        let (id, new) = (self.id, Arc::new(new));
        let unwanted = match self.ledger.obey(&new) {
            Ok(unwanted) => unwanted,
            Err(stale) => {
                around.coverage.count(coverage::STALE_ASSIGNMENT);
                return around.story.tell(around.now, || format!("{id} refuses: {stale}"));
            }
        };
        around.story.tell(around.now, || format!("{id} obeys {}", new.to_string().replace('\n', "; ")));
        for subject in unwanted {
            match subject {
                Subject::Vm(vm) => host.call_back(around, vm),
                _ => host.cancel(around, subject),
            }
        }
        self.permit_tracker.assigned(&new);
        host.put_in_force(self.permit_tracker.force());
        for desired in &new.vms {
            if let Some(guest) = host.guests.get_mut(&desired.vm).filter(|guest| guest.epoch == desired.epoch) {
                guest.exclusive = model::permit::is_exclusive(desired);
            }
        }
        self.next_scan = 0;
    }

    pub(crate) fn execute(&mut self, around: &mut Surroundings, host: &mut Host) {
        let (clock, millis) = (host.clock.at(around.now), host.ledger_millis(around));
        while let Some((step, result)) = self.done.pop_front() {
            let fault = |kind| Fault { kind, reason: format!("{step}: it failed") };
            self.ledger.finish(&step, result.map_err(fault), millis);
            self.next_scan = 0;
        }
        let Some(assignment) = self.ledger.assignment().filter(|_| clock >= self.next_scan).cloned() else { return };
        self.next_scan = clock + SCAN_PERIOD;
        if clock >= self.next_probe && !assignment.storage.pools.is_empty() {
            (self.pools, self.next_probe) = (host.probe(around), clock + PROBE_PERIOD);
        }
        self.scan(around, host, &assignment);
        let turn = self.ledger.turn(false);
        turn.cancel.into_iter().for_each(|subject| host.cancel(around, subject));
        for step in turn.begin {
            let desired = assignment.vms.iter().find(|desired| Some(desired.vm) == step.needs_permit());
            match (step, desired.and_then(|desired| self.permit_tracker.force().may_run(desired, clock).err())) {
                (Step::Report(report), _) => self.reports.add(report),
                (step, None) => host.begin(around, step, &assignment, self.process),
                (step, Some(why)) => {
                    let fault = Fault { kind: FaultKind::NotNow, reason: why.to_string() };
                    self.ledger.finish(&step, Err(fault), millis);
                }
            }
        }
    }

    fn scan(&mut self, around: &mut Surroundings, host: &Host, assignment: &Assignment) {
        let comes = |vm: &VmId, epoch: &u64| {
            assignment.vms.iter().any(|w| (w.vm, w.epoch, w.power) == (*vm, *epoch, Power::Arriving))
        };
        around.listeners.retain(|(node, vm), epoch| *node != host.id || comes(vm, epoch));
        let listeners = around.listeners.iter().filter(|((node, _), _)| *node == host.id);
        let at_networks = !self.ledger.works_on_networks();
        let is_complete = |id: &_| {
            let desired = assignment.networks.iter().find(|desired| desired.network == *id);
            desired.map(|desired| &desired.router.claims) == host.claims.get(id)
        };
        let scan = Scan {
            guests: host.observed(),
            networks: at_networks
                .then(|| host.networks.keys().map(|network| (*network, is_complete(network))).collect()),
            images: host.images.iter().map(|digest| (*digest, 0)).collect(),
            expected: listeners.map(|((_, vm), epoch)| (*vm, *epoch)).collect(),
            storage: ScannedStorage { pools: self.pools.clone(), ..host.scan_storage(around) },
            ..host.scan_devices()
        };
        self.ledger.see(scan, Some(assignment), host.ledger_millis(around));
        if at_networks && is_swept(assignment, self.ledger.observed()) {
            self.swept = assignment.generation;
            self.routed = self.ledger.routed_generation().unwrap_or(self.routed);
        }
        let is_paused = |vm, _| host.guests.get(&vm).is_some_and(|guest| guest.stopped);
        for outage in self.uptime.see(true_wall(around.now), Some(assignment), self.ledger.observed(), is_paused) {
            self.reports.add(Report::Outage(outage));
        }
        if around.now >= self.saved_uptime.1 {
            self.saved_uptime = (self.uptime.clone(), around.now + SAVE_PERIOD);
        }
        let strays = strays(assignment, self.ledger.observed());
        if self.strays.0 != strays {
            self.strays = (strays, true);
        }
    }
}
