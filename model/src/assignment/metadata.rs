//! What a host's metadata service tells a guest beyond its name, keys and addresses.

use serde::{Deserialize, Serialize};

use super::DesiredVm;
use crate::{MetadataOptions, Noun, State, Vm};

/// Empty for a VM that uses nothing of feature level 2, so that an older host can read it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DesiredMetadata {
    pub options: MetadataOptions,
    /// User data that is not text.
    pub binary_data: Vec<u8>,
    /// The long id of a VM that was created without a name. The next three fields are set with it.
    pub long_id: String,
    pub image_id: String,
    pub flavor: String,
    pub launch_index: u64,
    pub key_pair: String,
    /// The region's name and the zone's letter, for a VM in a subnet.
    pub region: String,
    pub zone: String,
}

impl DesiredVm {
    /// Returns the user data as the guest gets it.
    pub fn user_bytes(&self) -> &[u8] {
        if self.metadata.binary_data.is_empty() { self.user_data.as_bytes() } else { &self.metadata.binary_data }
    }
}

impl State {
    pub(super) fn desired_metadata(&self, vm: &Vm) -> Box<DesiredMetadata> {
        let launched = &vm.launched;
        let mut told = DesiredMetadata {
            options: launched.metadata,
            binary_data: launched.binary_data.clone(),
            key_pair: launched.key_pair.clone(),
            zone: self.subnet_of(vm).map(|subnet| subnet.zone.clone()).unwrap_or_default(),
            ..DesiredMetadata::default()
        };
        if let Some(first) = launched.batch {
            told.long_id = self.long_name(Noun::Vm, vm.id.0);
            told.image_id = self.long_name(Noun::Image, vm.image.0);
            (told.flavor, told.launch_index) = (vm.flavor_text().into(), vm.id.0 - first.0);
        }
        if !told.zone.is_empty() {
            told.region = self.region().into();
        }
        Box::new(told)
    }
}
