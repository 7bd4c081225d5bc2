//! Amounts of hardware.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Capacity {
    pub vcpus: u64,
    pub memory_bytes: u64,
    pub disk_bytes: u64,
}

impl Capacity {
    pub fn plus(self, other: Self) -> Self {
        Self {
            vcpus: self.vcpus.saturating_add(other.vcpus),
            memory_bytes: self.memory_bytes.saturating_add(other.memory_bytes),
            disk_bytes: self.disk_bytes.saturating_add(other.disk_bytes),
        }
    }
    pub fn minus(self, other: Self) -> Self {
        Self {
            vcpus: self.vcpus.saturating_sub(other.vcpus),
            memory_bytes: self.memory_bytes.saturating_sub(other.memory_bytes),
            disk_bytes: self.disk_bytes.saturating_sub(other.disk_bytes),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overcommit {
    pub vcpus_permille: u64,
    pub memory_permille: u64,
    pub disk_permille: u64,
}

impl Overcommit {
    pub fn of(self, capacity: Capacity) -> Capacity {
        let of = |amount: u64, permille: u64| {
            u64::try_from(u128::from(amount) * u128::from(permille) / 1000).unwrap_or(u64::MAX)
        };
        Capacity {
            vcpus: of(capacity.vcpus, self.vcpus_permille),
            memory_bytes: of(capacity.memory_bytes, self.memory_permille),
            disk_bytes: of(capacity.disk_bytes, self.disk_permille),
        }
    }
}
