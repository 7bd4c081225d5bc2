//! A controller's way into the off-site store.

use anyhow::{Context, Result};
use model::OffsiteConfig;
use offsite::{Access, Reader, Store};

use super::Core;

pub(crate) struct Opened {
    pub config: OffsiteConfig,
    pub access: Access,
    pub store: Store,
    /// The cloud keys, the present one first.
    pub keys: Vec<String>,
    pub reader: Reader,
}

impl Core {
    pub fn offsite_keys(&self, config: &OffsiteConfig) -> Result<String> {
        let keys = self
            .unseal(&config.sealed)
            .ok()
            .context("this controller cannot decrypt the bucket's keys; give them again")?;
        Ok(String::from_utf8(keys)?)
    }

    pub async fn open_offsite(&self) -> Result<Opened> {
        self.must_be_real()?;
        let found = self.replica.read(|state| Some((state.offsite()?.config.clone(), state.cluster().id.clone())));
        let (config, cloud) = found.context("the cloud has no off-site store")?;
        let access =
            Access { url: config.url.clone(), region: config.region.clone(), keys: self.offsite_keys(&config)? };
        let keys = self.all_cloud_keys().await?;
        let reader = Reader::with_cloud_keys(&keys, self.authorities.now().ca_pem.clone())?;
        Ok(Opened { config, store: Store { s3: access.bucket()?, cloud }, access, keys, reader })
    }
}
