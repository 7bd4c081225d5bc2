//! Bundles the host's components that the executor acts on and the data server reads from.

use std::{net::IpAddr, path::PathBuf, sync::Arc};

use model::NodeId;
use storage::images::ImageStore;

use crate::{
    host_pools::HostPools,
    hypervisor::Hypervisor,
    images::{bucket::Bucket, pipeline::Pipelines},
    lease::Leases,
    network::Network,
    relay::Arrivals,
    shutdown::Shutdown,
    trust::Trust,
    view::View,
};

pub struct Host {
    pub cluster: String,
    pub node: NodeId,
    pub trust: Arc<Trust>,
    /// The data directory.
    pub data: PathBuf,
    /// The local address of this host's tunnels.
    pub underlay: IpAddr,
    pub hypervisor: Arc<dyn Hypervisor>,
    pub network: Arc<dyn Network>,
    pub pools: HostPools,
    pub images: ImageStore,
    pub pipelines: Pipelines,
    /// S3 bucket that holds this host's image replicas instead of its disk.
    pub bucket: Option<Arc<Bucket>>,
    pub view: Arc<View>,
    pub leases: Arc<Leases>,
    /// The incoming migrations that this host expects.
    pub arrivals: Arrivals,
    pub shutdown: Shutdown,
}
