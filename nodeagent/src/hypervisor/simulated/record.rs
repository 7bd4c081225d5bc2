//! The on-disk record of a simulated guest.

use std::{
    fs,
    path::{Path, PathBuf},
};

use model::{Capacity, Digest, DiskLimit, Hardware, Mac, VmId};
use serde::{Deserialize, Serialize};

use super::{
    super::{Guest, GuestPower, GuestSpec, GuestUsage, HypervisorError, OffReason, Result, growth},
    volumes::SimVolume,
};
use crate::clock::boot_id;

/// Load of each vCPU of a simulated guest, in per mille, as measured on an idle Linux guest.
pub const BUSY_PERMILLE: u64 = 30;

/// Share of its memory that it uses, in percent.
const MEMORY_PERCENT: u64 = 60;

/// Maximum space that a guest's disk uses on the host. It models an overlay with few writes.
const DISK_BYTES: u64 = 64 << 20;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SimGuest {
    pub vm: VmId,
    pub epoch: u64,
    pub hostname: String,
    pub base: PathBuf,
    pub vcpus: u64,
    pub memory_bytes: u64,
    pub disk_bytes: u64,
    #[serde(default)]
    pub disks: model::DataDisks,
    /// The addresses that it has while it is on.
    #[serde(default)]
    pub macs: Vec<Mac>,
    pub power: Power,
    /// Time at which the guest was switched on, on this machine's monotonic clock.
    pub on_since_nanos: u64,
    /// Time at which the guest will be off, because it heard the power button.
    pub off_at_nanos: Option<u64>,
    pub ignores_button: bool,
    /// Made for a guest that will come from another host, and not handed over to this one yet.
    #[serde(default)]
    pub expected: bool,
    /// The backup since which the guest's writes are tracked. It is dropped at the first start after a crash.
    #[serde(default)]
    pub since: Option<Digest>,
    /// Stopped because it may not run, as a process that got SIGSTOP: it still counts as on.
    #[serde(default)]
    pub held: bool,
    /// The boot id of the host when the guest was started. After a reboot of the host, the guest no longer runs.
    pub boot: String,
    /// The size that the guest was last started with or asked to grow to.
    #[serde(default)]
    pub assigned: Capacity,
    /// The size that the guest can grow to while it runs.
    #[serde(default)]
    pub ceiling: Capacity,
    #[serde(default)]
    pub hardware: Hardware,
    #[serde(default)]
    pub disk_limit: DiskLimit,
    #[serde(default)]
    pub has_root_volume: bool,
    /// The volumes that it has open.
    #[serde(default)]
    pub volumes: Vec<SimVolume>,
    /// The volumes that it opens when it comes from another host.
    #[serde(default)]
    pub awaited: Vec<SimVolume>,
    /// A volume has refused a write. The guest is stalled until it is switched off.
    #[serde(default)]
    pub has_io_error: bool,
    /// It does not write to its volumes.
    #[serde(default)]
    pub is_idle: bool,
    /// It ignores requests to give a volume back.
    #[serde(default)]
    pub keeps_volumes: bool,
    /// It ignores requests to give a card back.
    #[serde(default)]
    pub keeps_cards: bool,
    /// The disc in each of its CD drives.
    #[serde(default)]
    pub discs: Vec<Option<Digest>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Power {
    /// The guest has a disk, and was never started.
    Made,
    On,
    Suspended,
    /// The guest put itself to sleep.
    Asleep,
    /// The guest wrote more than its host has room for.
    Stalled,
    /// The guest is on its way to here from another host.
    Arriving,
    Arrived,
    /// The guest arrived by offline migration, and is off.
    ArrivedOff,
    Off(Why),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Why {
    ByGuest,
    ByAgent,
    Crashed,
    Moved,
    Unknown,
}

impl SimGuest {
    pub fn new(spec: &GuestSpec) -> Self {
        Self {
            vm: spec.vm,
            epoch: spec.epoch,
            hostname: spec.hostname.clone(),
            base: spec.base.clone(),
            vcpus: spec.size.vcpus,
            memory_bytes: spec.size.memory_bytes,
            disk_bytes: spec.size.disk_bytes,
            disks: spec.disks.clone(),
            macs: spec.nics.iter().map(|nic| nic.mac).collect(),
            power: Power::Made,
            on_since_nanos: 0,
            off_at_nanos: None,
            ignores_button: false,
            expected: false,
            held: false,
            since: None,
            boot: boot_id(),
            assigned: spec.size,
            ceiling: growth::ceiling(spec.size),
            hardware: spec.hardware.clone(),
            disk_limit: spec.disk_limit,
            has_root_volume: spec.root_volume().is_some(),
            volumes: Vec::new(),
            awaited: Vec::new(),
            has_io_error: false,
            is_idle: false,
            keeps_volumes: false,
            keeps_cards: false,
            discs: spec.discs(),
        }
    }

    /// Grows within the limits of a real guest.
    pub fn grow(&mut self, size: Capacity) {
        self.assigned = size;
        self.vcpus = self.vcpus.max(size.vcpus.min(self.ceiling.vcpus));
        self.memory_bytes += growth::module_bytes(self.memory_bytes, size.memory_bytes.min(self.ceiling.memory_bytes));
    }

    pub fn is_on(&self) -> bool {
        matches!(self.power, Power::On | Power::Suspended | Power::Asleep | Power::Stalled)
    }

    /// Returns whether nothing keeps the guest from running.
    pub fn runs(&self) -> bool {
        self.power == Power::On && !self.held
    }

    /// Returns whether the guest is on its way, or here and not handed over.
    pub fn is_coming(&self) -> bool {
        matches!(self.power, Power::Arriving | Power::Arrived | Power::ArrivedOff)
    }

    /// Switches the guest on, with the volumes that it has opened. Its size and name may have changed since the last time.
    pub fn switch_on(&mut self, spec: &GuestSpec, now_nanos: u64) {
        let (ignores_button, volumes) = (self.ignores_button, std::mem::take(&mut self.volumes));
        let clean = matches!(self.power, Power::Off(Why::ByGuest | Why::ByAgent));
        let since = self.since.filter(|_| clean && self.disk_bytes == spec.size.disk_bytes);
        *self = Self { power: Power::On, on_since_nanos: now_nanos, ignores_button, since, volumes, ..Self::new(spec) };
    }

    /// Returns the guest for the list of guests; `None` for a disk that was never started.
    pub fn listed(&self) -> Option<Guest> {
        let (vm, epoch, disk_limit) = (self.vm, self.epoch, self.disk_limit);
        (self.power != Power::Made).then(|| Guest { vm, epoch, power: self.clone().into(), disk_limit })
    }

    /// Returns whether an older placement made this disk and never started it: nothing was written to it.
    pub fn gives_way_to(&self, spec: &GuestSpec) -> bool {
        self.epoch < spec.epoch && self.power == Power::Made
    }

    pub fn same_placement(&self, spec: &GuestSpec) -> Result<()> {
        if self.epoch == spec.epoch {
            return Ok(());
        }
        let (vm, here, asked) = (self.vm, self.epoch, spec.epoch);
        Err(HypervisorError::Transient(format!("{vm} is here under placement {here}, not {asked}")))
    }

    pub fn usage(&self, now_nanos: u64) -> GuestUsage {
        let disk_used_bytes = DISK_BYTES.min(self.disk_bytes);
        if !self.is_on() {
            return GuestUsage { disk_used_bytes, ..GuestUsage::default() };
        }
        let on_millis = now_nanos.saturating_sub(self.on_since_nanos) / 1_000_000;
        GuestUsage {
            cpu_time_millis: on_millis * self.vcpus * BUSY_PERMILLE / 1000,
            memory_used_bytes: self.memory_bytes / 100 * MEMORY_PERCENT,
            disk_used_bytes,
            rx_bytes: 0,
            tx_bytes: 0,
            counters: crate::counters::Counters::simulated(self.vcpus, on_millis * BUSY_PERMILLE * 1000),
        }
    }
}

/// The record in a folder of any kind; `None` when there is none that can be read.
pub fn read_kept(dir: &Path) -> Option<SimGuest> {
    serde_json::from_slice(&fs::read(dir.join("guest.json")).ok()?).ok()
}

impl From<SimGuest> for GuestPower {
    fn from(guest: SimGuest) -> Self {
        match guest.power {
            Power::On => Self::Running,
            Power::Suspended => Self::Suspended,
            Power::Asleep => Self::Asleep,
            Power::Stalled => Self::Stalled,
            Power::Arriving => Self::Arriving,
            Power::Arrived | Power::ArrivedOff => Self::Arrived,
            Power::Made => Self::Off(OffReason::Unknown),
            Power::Off(why) => Self::Off(why.into()),
        }
    }
}

impl From<OffReason> for Why {
    fn from(reason: OffReason) -> Self {
        match reason {
            OffReason::ByGuest => Self::ByGuest,
            OffReason::ByAgent => Self::ByAgent,
            OffReason::Crashed => Self::Crashed,
            OffReason::Moved => Self::Moved,
            OffReason::Unknown => Self::Unknown,
        }
    }
}

impl From<Why> for OffReason {
    fn from(why: Why) -> Self {
        match why {
            Why::ByGuest => Self::ByGuest,
            Why::ByAgent => Self::ByAgent,
            Why::Crashed => Self::Crashed,
            Why::Moved => Self::Moved,
            Why::Unknown => Self::Unknown,
        }
    }
}
