//! What a cloud has in its bucket, by the server's own list.

use std::collections::BTreeMap;

use anyhow::Result;

use crate::{Store, s3::Version};

#[derive(Default)]
pub struct Usage {
    /// The readable objects in each folder of files.
    pub folders: BTreeMap<String, u64>,
    /// Of all versions, as the provider bills them.
    pub bytes: u64,
    pub versions: u64,
}

impl Store {
    /// Counts the readable objects in each folder.
    pub async fn folders(&self) -> Result<BTreeMap<String, u64>> {
        Ok(self.usage().await?.folders)
    }

    pub async fn usage(&self) -> Result<Usage> {
        let (data, mut usage, mut last) = (self.prefix("data"), Usage::default(), String::new());
        let mut count = |version: Version| {
            (usage.bytes, usage.versions) = (usage.bytes + version.bytes, usage.versions + 1);
            let Some((folder, _)) = version.key.strip_prefix(&data).and_then(|rest| rest.split_once('/')) else {
                return;
            };
            let objects = usage.folders.entry(folder.into()).or_default();
            if version.bytes > 0 && !version.is_archived && version.key != last {
                (*objects, last) = (*objects + 1, version.key);
            }
        };
        for kind in ["data", "points", "epochs"] {
            self.s3.visit_versions(&self.prefix(kind), &mut count).await?;
        }
        Ok(usage)
    }
}
