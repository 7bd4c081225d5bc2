//! Changes the leader of a healthy cloud again and again, while each new session takes longer than a lease to bring its assignment.

use model::{Command, NodeId, Recovery, Status, VmCommand, lease::LEASE_NANOS};

use crate::{calm, cloud::Cloud, coverage, dice::SECOND, people, quorum::CONTROLLERS, wires::Place};

const MACHINES: usize = 10;
const TRANSFER: u64 = 3 * LEASE_NANOS;

pub struct Failovers(Cloud);

impl Failovers {
    /// Starts a cloud in which exclusive machines run.
    pub fn new(seed: u64) -> Self {
        let mut cloud = Cloud::new(seed, false);
        cloud.found();
        for _ in 0..MACHINES {
            let mut command = people::create(&mut cloud);
            if let Command::Vm(VmCommand::Create { recovery, disposable, .. }) = &mut command {
                (*recovery, *disposable) = (Recovery::Exclusive, true);
            }
            cloud.write(command);
        }
        calm::heal(&mut cloud);
        calm::settle(&mut cloud);
        cloud.around.wires.transfer_nanos = TRANSFER;
        cloud.around.wires.has_steady_quorum = true;
        Self(cloud)
    }

    /// Kills the leader, starts it again, and waits until the transfers are over, or until half of their time is.
    pub fn fail_over(&mut self, waits: bool) {
        let leader = self.0.around.quorum.leader;
        self.0.controllers[leader].restart(&mut self.0.around);
        self.0.controllers[leader].running = false;
        self.pass(3 * SECOND);
        self.0.controllers[leader].running = true;
        self.pass(if waits { TRANSFER + 5 * SECOND } else { TRANSFER / 2 });
    }

    /// Cuts a host with guests off from all controllers for the time of a lease. Returns how many guests it has.
    pub fn cut_off(&mut self) -> u64 {
        let (id, guests) = self
            .0
            .hosts
            .iter()
            .map(|(id, host)| (*id, host.guests.len()))
            .max_by_key(|it| it.1)
            .unwrap_or((NodeId(0), 0));
        for controller in (0..CONTROLLERS).map(Place::Controller) {
            self.0.around.wires.cut(Place::Host(id), controller);
            self.0.around.wires.cut(controller, Place::Host(id));
        }
        self.pass(LEASE_NANOS + SECOND);
        guests as u64
    }

    pub fn pass(&mut self, nanos: u64) {
        let end = self.0.around.now + nanos;
        while self.0.around.now < end {
            self.0.tick();
        }
    }

    pub fn lapses(&self) -> u64 {
        self.0.around.coverage.of(coverage::LEASE_LAPSED)
    }

    pub fn leaders_changed(&self) -> u64 {
        self.0.around.coverage.of(coverage::LEADER_CHANGED)
    }

    pub fn all_run(&self) -> bool {
        self.0.around.quorum.state.vms().values().filter(|vm| vm.status() == Status::Running).count() == MACHINES
    }

    /// Returns the first rule that was broken.
    pub fn broken(&self) -> Option<&str> {
        self.0.around.quorum.broken.as_deref()
    }
}
