//! Steps that a host can take towards its assignment: data, and one line when printed.

use std::fmt;

use crate::{Capacity, Digest, ImageId, ImageWish, NetworkId, NetworkWish, Report, VmId};

/// A step. Each prints as one line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Get the bytes from one of the sources, verified.
    FetchImage(ImageWish),
    /// Delete a blob that nobody wants.
    DropImage(Digest),
    /// Make the network as wished, or mend it.
    EnsureNetwork(NetworkWish),
    /// Remove a network that nobody wants.
    RemoveNetwork(NetworkId),
    /// Make the overlay and the seed.
    MakeDisk(VmId),
    /// See that the disk of a machine that has run is there.
    CheckDisk(VmId),
    /// Define it and switch it on; carries out all reboots up to `reboots`.
    Start {
        vm: VmId,
        reboots: u32,
        after_crash: bool,
    },
    Suspend(VmId),
    Resume(VmId),
    /// Ask the guest to switch itself off.
    PressPower(VmId),
    /// Switch it off at once.
    PowerOff(VmId),
    /// Boot it again; carries out all reboots up to `reboots`.
    Reset {
        vm: VmId,
        reboots: u32,
    },
    /// Leave neither domain nor disk.
    Remove(VmId),
    /// Switch off and undefine a guest that nobody wants here; keep its disk aside.
    Quarantine {
        vm: VmId,
        epoch: u64,
    },
    /// Make what a guest needs that comes from another host, and let it in.
    PrepareMigration(VmId),
    /// Send it to the other end of its move: as it runs, or its disk when it is off.
    Migrate {
        vm: VmId,
        epoch: u64,
    },
    /// Take over what has arrived and was handed over to this host, and let it go on if it should run.
    FinishMigration {
        vm: VmId,
        run: bool,
    },
    /// Keep the VM here after all.
    CancelMigration(VmId),
    /// Copy a machine's disk into an image; what was written since the parent is enough.
    BackUp {
        vm: VmId,
        number: u32,
        parent: Option<Digest>,
    },
    /// Boot a backup in isolation, see whether it comes up, and leave nothing of it.
    Rehearse {
        image: ImageId,
        epoch: u64,
    },
    /// Tell the quorum what became of something.
    Report(Report),
    /// Give a running guest as much of these vCPUs and this memory as it can take.
    Grow {
        vm: VmId,
        size: Capacity,
    },
    /// Make, grow and delete the data disks of a guest that is off.
    FitDisks {
        vm: VmId,
        disks: crate::DataDisks,
    },
}

impl Step {
    /// Returns the subject of the step; `None` for a report, which never waits.
    pub fn subject(&self) -> Option<Subject> {
        match self {
            Self::FetchImage(image) => Some(Subject::Image(image.digest)),
            Self::DropImage(digest) => Some(Subject::Image(*digest)),
            Self::EnsureNetwork(network) => Some(Subject::Network(network.network)),
            Self::RemoveNetwork(id) => Some(Subject::Network(*id)),
            Self::MakeDisk(vm)
            | Self::CheckDisk(vm)
            | Self::Start { vm, .. }
            | Self::Suspend(vm)
            | Self::Resume(vm)
            | Self::PressPower(vm)
            | Self::PowerOff(vm)
            | Self::Reset { vm, .. }
            | Self::Remove(vm)
            | Self::Grow { vm, .. }
            | Self::FitDisks { vm, .. }
            | Self::PrepareMigration(vm)
            | Self::Migrate { vm, .. }
            | Self::FinishMigration { vm, .. }
            | Self::CancelMigration(vm)
            | Self::Quarantine { vm, .. } => Some(Subject::Vm(*vm)),
            Self::BackUp { vm, .. } => Some(Subject::Backup(*vm)),
            Self::Rehearse { image, .. } => Some(Subject::Rehearsal(*image)),
            Self::Report(_) => None,
        }
    }

    /// Returns the VM that must be permitted to run for this step, which starts its guest or talks to it. A guest without a
    /// permit may still be switched off and set aside.
    pub fn needs_permit(&self) -> Option<VmId> {
        match self {
            Self::Suspend(vm)
            | Self::PressPower(vm)
            | Self::Reset { vm, .. }
            | Self::Migrate { vm, .. }
            | Self::CancelMigration(vm)
            | Self::Grow { vm, .. }
            | Self::BackUp { vm, .. } => Some(*vm),
            _ => self.sets_going(),
        }
    }

    /// Returns the VM that the step starts or lets go on.
    pub fn sets_going(&self) -> Option<VmId> {
        match self {
            Self::Start { vm, .. } | Self::FinishMigration { vm, .. } | Self::Resume(vm) => Some(*vm),
            _ => None,
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FetchImage(image) => write!(f, "fetch image {}", image.digest),
            Self::DropImage(digest) => write!(f, "drop image {digest}"),
            Self::EnsureNetwork(wish) => write!(f, "ensure network {} vni {}", wish.network, wish.vni),
            Self::RemoveNetwork(id) => write!(f, "remove network {id}"),
            Self::MakeDisk(vm) => write!(f, "make disk {vm}"),
            Self::CheckDisk(vm) => write!(f, "check disk {vm}"),
            Self::Start { vm, after_crash: false, .. } => write!(f, "start {vm}"),
            Self::Start { vm, after_crash: true, .. } => write!(f, "start {vm} after a crash"),
            Self::Suspend(vm) => write!(f, "suspend {vm}"),
            Self::Resume(vm) => write!(f, "resume {vm}"),
            Self::PressPower(vm) => write!(f, "press power {vm}"),
            Self::PowerOff(vm) => write!(f, "power off {vm}"),
            Self::Reset { vm, reboots } => write!(f, "reset {vm} for reboot {reboots}"),
            Self::Grow { vm, .. } => write!(f, "grow {vm}"),
            Self::FitDisks { vm, .. } => write!(f, "fit data disks {vm}"),
            Self::Remove(vm) => write!(f, "remove {vm}"),
            Self::Quarantine { vm, epoch } => write!(f, "quarantine {vm} epoch {epoch}"),
            Self::PrepareMigration(vm) => write!(f, "prepare for {vm} to come"),
            Self::Migrate { vm, epoch } => write!(f, "send {vm} away, for epoch {epoch}"),
            Self::FinishMigration { vm, run: true } => write!(f, "let {vm} go on here"),
            Self::FinishMigration { vm, run: false } => write!(f, "take {vm} over as it is"),
            Self::CancelMigration(vm) => write!(f, "keep {vm} here"),
            Self::BackUp { vm, number, parent: None } => write!(f, "back up {vm}, number {number}"),
            Self::BackUp { vm, number, parent: Some(parent) } => {
                write!(f, "back up {vm}, number {number}, since {:.8}", parent.to_string())
            }
            Self::Rehearse { image, epoch } => write!(f, "rehearse {image} epoch {epoch}"),
            Self::Report(report) => write!(f, "report {report}"),
        }
    }
}

/// The subject of a step. Each has one step at a time, and its own count of failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    Vm(VmId),
    Network(NetworkId),
    Image(Digest),
    /// Separate from `Vm`: the owner's wishes do not wait for a copy of the disk.
    Backup(VmId),
    Rehearsal(ImageId),
}
