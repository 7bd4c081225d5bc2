//! Commands for images, and for the backups among them.

use serde::{Deserialize, Serialize};

use crate::{Digest, ImageFormat, ImageId, ImageNeeds, NodeId, RequestId, TenantId};

/// Images and backups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageCommand {
    /// Reserve quota for an upload to `nodes`, before its first byte and again while it goes on.
    ReserveUpload {
        tenant: TenantId,
        /// The request id of the `Import` that will follow.
        request: RequestId,
        name: String,
        size_bytes: u64,
        digest: Digest,
        nodes: Vec<NodeId>,
        /// The upload continues an earlier one of the same name and bytes, and may be continued itself.
        resumable: bool,
    },
    /// Forget an upload that broke off.
    EndUpload { request: RequestId },
    /// Record an image whose bytes are already on `replicas`, synced and verified.
    Import {
        tenant: TenantId,
        name: String,
        format: ImageFormat,
        size_bytes: u64,
        virtual_bytes: u64,
        digest: Digest,
        replicas: Vec<NodeId>,
        needs: ImageNeeds,
        /// Empty for an upload: hosts trust what this names.
        parts: crate::ImageParts,
    },
    /// Refused while a VM, a rehearsal or an increment needs the image.
    Delete { image: ImageId },
    /// Boot a backup in isolation, to see whether it comes up. `expect`: the console text that shows it; empty: its guest
    /// agent answers, or it asks for a login.
    Rehearse { image: ImageId, limit_millis: u64, expect: String },
    /// End a rehearsal that is under way.
    EndRehearsal { image: ImageId },
    /// Ask a host to keep a copy of an image.
    AddReplica { image: ImageId, node: NodeId },
    /// Give a rehearsal to a host; capacity is checked again here.
    PlaceRehearsal { image: ImageId, node: NodeId },
    /// Give up a rehearsal that has no result by its deadline.
    ExpireRehearsal { image: ImageId },
    /// Share the image with tenants, or end that. `all`: `None` leaves it as it is.
    Share { image: ImageId, add: Vec<TenantId>, remove: Vec<TenantId>, all: Option<bool> },
    /// Give up the resumable uploads of this name.
    AbortUpload { tenant: TenantId, name: String },
}
