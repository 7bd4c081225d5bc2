//! An upload in progress: only its tenant's quota and the hosts that receive it know of it.

use serde::{Deserialize, Serialize};

use crate::{Digest, NodeId, TenantId, Timestamp};

/// Stored under the id of the request that imports the image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    pub tenant: TenantId,
    pub digest: Digest,
    /// Size of the image. It counts against the quota from before the first byte is sent.
    pub size_bytes: u64,
    /// Hosts that receive the image, and keep what is there of it.
    pub nodes: Vec<NodeId>,
    /// The upload has broken off when it was not renewed until then.
    pub until: Timestamp,
    /// The image's name, if the upload can be resumed.
    pub resumable: Option<String>,
}

impl Upload {
    /// Returns the key under which hosts keep the bytes of a resumable upload.
    pub fn key(&self) -> Option<Digest> {
        self.resumable.as_ref().map(|name| Self::key_of(self.tenant, name, self.digest, self.size_bytes))
    }

    /// Derives that key. It differs between tenants, and from the digest of any file.
    pub fn key_of(tenant: TenantId, name: &str, digest: Digest, size_bytes: u64) -> Digest {
        Digest(blake3::derive_key("trefoil upload", format!("{tenant} {digest} {size_bytes} {name}").as_bytes()))
    }
}
