//! A controller's way into the off-site store.

use anyhow::{Context, Result, bail};
use api::{error::ApiError, proto::Chunk};
use model::{NodeId, OffsiteConfig, Timestamp};
use offsite::{Access, Order, Progress, Reader, Store, Work};
use tonic::Streaming;

use super::{Core, transfer};

pub(crate) struct Opened {
    pub config: OffsiteConfig,
    pub access: Access,
    pub store: Store,
    /// The cloud keys, the present one first.
    pub keys: Vec<String>,
    pub reader: Reader,
}

impl Opened {
    /// Returns the time by which locks are dated. The cloud's time may be days off, and nobody can shorten a lock, so this is the
    /// wall clock once the bucket has accepted it.
    pub async fn lock_clock(&self) -> Result<Timestamp> {
        if self.config.lock_millis > 0 {
            self.store.probe().await?;
        }
        Ok(Timestamp(raft::wall_millis()))
    }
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
        Ok(Opened { config, store: Store::of(access.bucket()?, &cloud), access, keys, reader })
    }

    /// Has a host do some work. It answers each second, with an `offsite::Progress` as JSON.
    pub async fn order_transfer(&self, node: NodeId, order: &Order) -> Result<Streaming<Chunk>> {
        let address = self.replica.read(|state| Some(state.nodes().get(&node)?.address.clone()));
        let mut host =
            transfer::client(self, &transfer::Target { node, address: address.context("the host is gone")? })?;
        Ok(host
            .transfer_offsite(Chunk { data: serde_json::to_vec(order)?.into() })
            .await
            .map_err(ApiError::from)?
            .into_inner())
    }

    /// Has a host make one request to the bucket, with its own routes and certificate authorities.
    pub async fn probe_bucket_from(&self, node: NodeId, access: &Access) -> Result<()> {
        let order = Order {
            access: access.clone(),
            file: Default::default(),
            key: String::new(),
            work: Work::Probe,
            bases: Vec::new(),
        };
        let mut answers = self.order_transfer(node, &order).await?;
        loop {
            let answer = answers.message().await.map_err(ApiError::from)?.context("it does not answer")?;
            match serde_json::from_slice(&answer.data)? {
                Progress::Moved(_) => {}
                Progress::Done(_) => return Ok(()),
                Progress::Failed(why) | Progress::Damaged(why) => bail!(why),
            }
        }
    }
}
