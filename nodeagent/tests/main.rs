//! The agent's tests that start processes, as one program. `host`, `cloud` and `parts` are their fixtures.

#[cfg(feature = "libvirt")]
mod cloud;
#[cfg(feature = "libvirt")]
mod confinement_libvirt;
mod guard;
#[cfg(feature = "libvirt")]
mod guard_libvirt;
#[cfg(feature = "libvirt")]
mod hardware_libvirt;
#[cfg(feature = "libvirt")]
mod host;
#[cfg(feature = "libvirt")]
mod hypervisor_libvirt;
#[cfg(feature = "libvirt")]
mod increments_libvirt;
#[cfg(feature = "libvirt")]
mod migration_libvirt;
mod parts;
#[cfg(feature = "libvirt")]
mod power_libvirt;
#[cfg(feature = "libvirt")]
mod rehearsal_libvirt;
#[cfg(feature = "libvirt")]
mod volumes_libvirt;

// The contract suite names this module by `crate::pool`.
#[cfg(feature = "libvirt")]
use nodeagent::pool;

/// Compiles the contract suite here, because the library has it only in its own tests.
#[cfg(feature = "libvirt")]
#[path = "../src/hypervisor"]
mod hypervisor {
    pub use nodeagent::hypervisor::*;

    pub mod contract;
}
