//! What a host observes of its pools, of its guests' volumes and of its jobs.

use std::collections::{BTreeMap, BTreeSet};

use crate::{ClientAddress, Fill, StoragePoolId, VmId, VolumeId};

/// One observation of the host's storage. Making it waits neither for Ceph nor for a guest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScannedStorage {
    /// The last probe of each pool; a pool that was not probed yet is left out.
    pub pools: BTreeMap<StoragePoolId, Result<Fill, String>>,
    /// The volumes that each guest has open, or had open and that were not seen closed since.
    pub plugged: BTreeMap<VmId, BTreeMap<VolumeId, Plugged>>,
    /// Guests that were started paused and have not run yet. Their power is `Suspended`.
    pub held: BTreeSet<VmId>,
    /// Guests with a root volume whose UEFI variables differ from those in the pool.
    pub unsaved_variables: BTreeSet<VmId>,
}

/// A volume in a guest's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plugged {
    pub pool: StoragePoolId,
    /// False when the device or the guest's process is gone.
    pub is_open: bool,
    /// Ceph: the client, once it was found.
    pub client: Option<ClientAddress>,
}
