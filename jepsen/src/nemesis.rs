//! Injects faults into the cluster, and collects evidence that they really happened.
//!
//! Each family of faults has a file: [`processes`], [`links`], [`disk`], [`clock`], [`membership`], [`upgrade`], [`hosts`],
//! [`beats`], [`theft`] and [`operator`]. Each starts a fault and returns a value that ends it. [`round`] holds one or several faults for a time.
//! [`core`] is the end of a run, where a connected majority is healed while the rest stays broken.

use std::{collections::BTreeSet, fmt, time::Duration};

use serde::{Serialize, Serializer};

use crate::workload::SETTLE;
use beats::Twist;
use clock::Wrong;
use disk::Damage;
use hosts::Harm;
use links::Shape;
use membership::Change;
use operator::Accident;
use processes::Whom;
use testkit::{
    chance::Chance,
    cluster::{Cluster, shim::Shim, switch::Switch},
};
use theft::Theft;

pub mod background;
pub mod beats;
pub mod clock;
pub mod core;
pub mod disk;
pub mod hosts;
pub mod links;
pub mod membership;
pub mod operator;
pub mod processes;
pub mod round;
pub mod theft;
pub mod upgrade;

/// Duration of a fault. It covers several elections, and is longer than a client's timeout.
pub const HOLD: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// `kill -9`, and a restart at the end of the fault.
    Kill(Whom),
    /// SIGSTOP, and SIGCONT at the end.
    Pause(Whom),
    /// Repeated SIGSTOP and SIGCONT, so that the process is stopped most of the time.
    Slow(Whom),
    Links(Shape),
    Disk(Damage),
    Clock(Wrong),
    Membership(Change),
    Host(Harm),
    Beats(Twist),
    Theft(Theft),
    Operator(Accident),
    /// The fault at the end of a run; see [`core`].
    AllButMajority,
}

/// A family of faults, as the command line names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Family {
    /// kill -9 of the leader, of a follower, of all controllers but one, or of all.
    Kill,
    /// SIGSTOP of the same targets as for kill, and slowed processes.
    Pause,
    /// Links that drop all packets in both directions.
    Partition,
    /// Degraded links: one-way, lossy, flapping or delayed.
    Link,
    /// Disks that are full, fail, are slow, lose their power, or have a flipped byte.
    Disk,
    /// Clocks that jump or drift on one controller.
    Clock,
    /// Leadership handed over, controllers added and removed.
    Membership,
    /// A rolling upgrade of all controllers and agents to another binary.
    Upgrade,
    /// Faults of hosts rather than controllers.
    Host,
    /// Heartbeats that are lost, doubled, out of order, late, or replayed.
    Beats,
    /// Attacks with the stolen directories of removed controllers and hosts, and with the identities of active hosts.
    Theft,
    /// An operator's accidents: copies, old directories, wrong addresses, restores, silent name servers and far clocks.
    Operator,
    /// Several random faults of any family at once.
    Mix,
}

impl Family {
    /// Returns the faults of the family, for a quorum of this size.
    pub fn faults(self, controllers: usize) -> Vec<Fault> {
        match self {
            Self::Kill => [Whom::Leader, Whom::Follower, Whom::AllButOne, Whom::All].map(Fault::Kill).to_vec(),
            Self::Pause => {
                let paused = [Whom::Leader, Whom::Follower, Whom::AllButOne, Whom::All].map(Fault::Pause);
                [&paused[..], &[Whom::Leader, Whom::Follower].map(Fault::Slow)].concat()
            }
            Self::Partition => Shape::cuts(controllers).into_iter().map(Fault::Links).collect(),
            Self::Link => Shape::WEAK.map(Fault::Links).to_vec(),
            Self::Disk => Damage::ALL.map(Fault::Disk).to_vec(),
            Self::Clock => Wrong::ALL.map(Fault::Clock).to_vec(),
            Self::Membership => Change::ALL.map(Fault::Membership).to_vec(),
            Self::Upgrade => vec![Fault::Membership(Change::Upgrade)],
            Self::Host => Harm::ALL.map(Fault::Host).to_vec(),
            Self::Beats => Twist::ALL.map(Fault::Beats).to_vec(),
            Self::Theft => Theft::ALL.map(Fault::Theft).to_vec(),
            Self::Operator => Accident::ALL.map(Fault::Operator).to_vec(),
            Self::Mix => Vec::new(),
        }
    }

    /// Returns why this machine cannot do any fault of the family, if it cannot.
    pub fn obstacle(self) -> Option<String> {
        match self {
            Self::Partition | Self::Link | Self::Host => Switch::obstacle(),
            Self::Beats => Switch::turn_obstacle(),
            Self::Disk | Self::Clock => Shim::obstacle(),
            Self::Operator | Self::Mix => Cluster::names_obstacle().or_else(Shim::obstacle),
            Self::Kill | Self::Pause | Self::Membership | Self::Upgrade | Self::Theft => None,
        }
    }

    /// Returns true if the family needs controllers on hosts of their own.
    pub fn isolates(self) -> bool {
        matches!(self, Self::Partition | Self::Link | Self::Host | Self::Beats) || self.names()
    }

    /// Returns true if the family needs controllers that are known by names.
    pub fn names(self) -> bool {
        matches!(self, Self::Operator | Self::Mix)
    }

    /// Returns true if the family needs a relay of heartbeats.
    pub fn relays(self) -> bool {
        self == Self::Beats
    }

    /// Returns true if the family needs members whose disks were stolen.
    pub fn steals(self) -> bool {
        matches!(self, Self::Theft | Self::Mix)
    }

    /// Returns true if the family needs a shim between a controller and its disk or clocks.
    pub fn preloads(self) -> bool {
        matches!(self, Self::Disk | Self::Clock | Self::Operator | Self::Mix)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill(whom) => f.pad(&format!("kill {whom}")),
            Self::Pause(whom) => f.pad(&format!("pause {whom}")),
            Self::Slow(whom) => f.pad(&format!("slow {whom}")),
            Self::Links(shape) => f.pad(shape.name()),
            Self::Disk(damage) => f.pad(damage.name()),
            Self::Clock(wrong) => f.pad(wrong.name()),
            Self::Membership(change) => f.pad(change.name()),
            Self::Host(harm) => harm.fmt(f),
            Self::Beats(twist) => twist.fmt(f),
            Self::Theft(theft) => theft.fmt(f),
            Self::Operator(accident) => f.pad(accident.name()),
            Self::AllButMajority => f.pad("all but a majority"),
        }
    }
}

impl Serialize for Fault {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_string().replace(' ', "-"))
    }
}

/// Outcome of one fault.
#[derive(Clone, Debug, Serialize)]
pub struct Outcome {
    pub fault: Fault,
    /// Names of the controllers that were hit.
    pub hit: Vec<String>,
    /// Start of the fault, in nanoseconds since the run began.
    pub began: u64,
    pub healed: u64,
    /// Time at which all controllers agreed on a leader again.
    pub settled: u64,
    /// Evidence from the kernel that the fault happened: an exit by SIGKILL, the process state `T`, or dropped packets.
    pub evidence: String,
    /// Empty, or why this fault does not count.
    pub doubt: String,
    /// True when a connected majority of running controllers was left, so that writes must have gone on.
    pub must_write: bool,
    /// Empty, or the promise about this fault that was broken, such as damage that was not refused.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub broken: String,
    /// Longest time without an acknowledged write anywhere, between the fault's start and its healing, in milliseconds.
    pub write_gap: f64,
}

/// An error after all faults were healed: the controllers disagree, a controller has exited by itself, or a controller answers
/// wrongly. This is a broken promise, not a failure of the harness.
#[derive(Debug)]
pub struct Unsettled(pub String);

impl fmt::Display for Unsettled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Unsettled {}

/// Waits until the controllers that were healed agree again.
///
/// # Errors
/// [`Unsettled`], when they do not.
async fn settled(cluster: &mut Cluster, members: Option<&[usize]>, after: &str) -> anyhow::Result<()> {
    let settled = match members {
        Some(members) => cluster.settled_among(members, SETTLE).await,
        None => cluster.settled(SETTLE).await,
    };
    settled.map_err(|error| Unsettled(format!("after {after}: {error:#}")).into())
}

/// Evidence of a fault. It is partly filled in when the fault begins, and completed when it ends.
#[derive(Clone, Debug, Default)]
pub struct Proof {
    pub targets: BTreeSet<usize>,
    pub evidence: String,
    /// Empty, or why this fault does not count.
    pub doubt: String,
    pub must_write: bool,
    /// Empty, or the promise that was broken.
    pub broken: String,
}

impl Proof {
    /// Notes a broken promise, unless it `holds`. The first one counts.
    pub fn demand(&mut self, holds: bool, otherwise: impl Into<String>) {
        if !holds && self.broken.is_empty() {
            self.broken = otherwise.into();
        }
    }

    pub fn doubt(&mut self, why: impl Into<String>) {
        if self.doubt.is_empty() {
            self.doubt = why.into();
        }
    }
}

/// Controllers that may be hit, as the cluster is now.
pub struct Scene {
    pub size: usize,
    pub leader: usize,
    /// False if there was no leader, and `leader` was chosen at random.
    pub led: bool,
    /// Controllers that no other fault is using, in random order. The leader comes first if it is among them.
    pub free: Vec<usize>,
}

impl Scene {
    pub async fn look(cluster: &Cluster, taken: &BTreeSet<usize>, chance: &mut Chance) -> Self {
        let size = cluster.size();
        let found = cluster.leader().await;
        let leader = found.unwrap_or_else(|| chance.below(size));
        let mut free: Vec<usize> = chance.shuffle((0..size).collect());
        free.retain(|controller| !taken.contains(controller));
        free.sort_by_key(|controller| *controller != leader);
        Self { size, leader, led: found.is_some(), free }
    }

    /// Returns a controller that is free and does not lead.
    pub fn follower(&self) -> Option<usize> {
        self.free.iter().copied().find(|controller| *controller != self.leader)
    }

    /// Returns the leader, or another free controller if another fault is using the leader.
    pub fn leader_or_free(&self) -> Option<usize> {
        self.free.first().copied()
    }

    /// Returns true if a majority is left when `gone` controllers are gone.
    pub fn leaves_majority(&self, gone: usize) -> bool {
        gone < self.size.div_ceil(2)
    }
}

enum Held {
    Processes(processes::Held),
    Links(links::Held),
    Disk(disk::Held),
    Clock(clock::Held),
    Membership(membership::Held),
    Host(hosts::Held),
    Beats(beats::Held),
    Theft(theft::Held),
    Operator(operator::Held),
}

/// A fault that is in force.
pub struct InForce {
    fault: Fault,
    proof: Proof,
    held: Held,
}

/// Injects a fault into controllers that no other fault is using; `None` when there is no such target.
///
/// # Errors
/// When the harness itself fails.
pub async fn begin(
    cluster: &mut Cluster,
    fault: Fault,
    taken: &BTreeSet<usize>,
    chance: &mut Chance,
) -> anyhow::Result<Option<InForce>> {
    let scene = Scene::look(cluster, taken, chance).await;
    let mut proof = Proof::default();
    if !scene.led {
        proof.doubt("no controller knew a leader");
    }
    let held = match fault {
        Fault::Kill(whom) => processes::kill(cluster, whom, &scene, &mut proof)?.map(Held::Processes),
        Fault::Pause(whom) => processes::pause(cluster, whom, &scene, &mut proof)?.map(Held::Processes),
        Fault::Slow(whom) => processes::slow(cluster, whom, &scene, &mut proof)?.map(Held::Processes),
        Fault::Links(shape) => Some(Held::Links(links::begin(cluster, shape, &scene, &mut proof, chance)?)),
        Fault::Disk(damage) => disk::begin(cluster, damage, &scene, &mut proof).await?.map(Held::Disk),
        Fault::Clock(wrong) => clock::begin(cluster, wrong, &scene, &mut proof)?.map(Held::Clock),
        Fault::Membership(change) => {
            membership::begin(cluster, change, &scene, &mut proof).await?.map(Held::Membership)
        }
        Fault::Host(harm) => Some(Held::Host(hosts::begin(cluster, harm, &scene, &mut proof, chance).await?)),
        Fault::Beats(twist) => Some(Held::Beats(beats::begin(cluster, twist, &scene, &mut proof, chance).await?)),
        Fault::Theft(theft) => theft::begin(cluster, theft, &scene, &mut proof, chance).await?.map(Held::Theft),
        Fault::Operator(accident) => {
            operator::begin(cluster, accident, &scene, &mut proof, chance).await?.map(Held::Operator)
        }
        // This fault is not held: it is the end of a run.
        Fault::AllButMajority => None,
    };
    Ok(held.map(|held| InForce { fault, proof, held }))
}

impl InForce {
    /// Returns the controllers whose processes this fault is using. Other faults leave them alone.
    pub fn taken(&self) -> BTreeSet<usize> {
        match self.held {
            Held::Links(_) | Held::Host(_) | Held::Beats(_) => BTreeSet::new(),
            _ => self.proof.targets.clone(),
        }
    }

    /// Undoes the fault and returns its outcome.
    ///
    /// # Errors
    /// When the harness itself fails.
    pub async fn heal(mut self, cluster: &mut Cluster, began: u64, healed: u64) -> anyhow::Result<Outcome> {
        let mut hit: Vec<String> = self.proof.targets.iter().map(|target| cluster.name(*target).to_owned()).collect();
        let proof = &mut self.proof;
        match self.held {
            Held::Processes(held) => held.end(cluster, proof).await?,
            Held::Links(held) => held.end(cluster, proof).await?,
            Held::Disk(held) => held.end(cluster, proof).await?,
            Held::Clock(held) => held.end(cluster, proof)?,
            Held::Membership(held) => held.end(cluster).await?,
            Held::Theft(held) => held.end(cluster, proof).await?,
            Held::Operator(held) => held.end(cluster, proof).await?,
            Held::Host(held) => {
                hit.push(held.hit(cluster));
                held.end(cluster, proof).await?;
            }
            Held::Beats(held) => {
                hit.extend(held.hit(cluster));
                held.end(cluster, proof).await?;
            }
        }
        Ok(Outcome {
            fault: self.fault,
            hit,
            began,
            healed,
            settled: healed,
            evidence: self.proof.evidence,
            doubt: self.proof.doubt,
            must_write: self.proof.must_write,
            broken: self.proof.broken,
            write_gap: 0.0,
        })
    }
}
