//! Lists the images in a Ceph pool for a controller, which cannot reach Ceph itself.

use std::sync::Arc;

use api::{
    error::ApiError,
    proto::{ListPoolImagesReply, ListPoolImagesRequest},
};
use tokio::sync::Semaphore;

use crate::{host::Host, host_pools::on_own_thread};

/// Limits concurrent listings. Each is a process, which waits for seconds when Ceph has just gone away.
const MOST_LISTINGS: usize = 4;

pub struct PoolImages {
    host: Arc<Host>,
    listing: Arc<Semaphore>,
}

impl PoolImages {
    pub fn new(host: Arc<Host>) -> Self {
        Self { host, listing: Arc::new(Semaphore::new(MOST_LISTINGS)) }
    }

    /// Lists only a pool of the assignment that has answered its last probe.
    pub async fn list(&self, request: ListPoolImagesRequest) -> Result<ListPoolImagesReply, ApiError> {
        let ListPoolImagesRequest { name, fsid, ceph_pool, prefix } = request;
        let pool = self.host.pools.reached(&name).filter(|pool| pool.fsid == fsid && pool.ceph_pool == ceph_pool);
        let pool =
            pool.ok_or_else(|| ApiError::new("unavailable", "this host does not reach that storage pool now"))?;
        let busy = |_| ApiError::overloaded(format!("this host lists {MOST_LISTINGS} storage pools already"));
        let (host, slot) = (self.host.clone(), self.listing.clone().try_acquire_owned().map_err(busy)?);
        let listed = on_own_thread(move || {
            let _slot = slot;
            host.pools.get(&pool).images()
        });
        let listed = listed.await.ok_or_else(|| ApiError::internal("a blocking task was cut short"))?;
        let mut images = listed.map_err(|error| ApiError::new("unavailable", error.to_string()))?;
        images.retain(|image| image.starts_with(&prefix));
        Ok(ListPoolImagesReply { images })
    }
}
