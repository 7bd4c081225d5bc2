//! Compares a tenant with one that has ten times its machines, volumes, labels and rules. Each has a cloud of its own, one after the
//! other. A list may grow with the tenant; a single change must not.

use std::{path::Path, time::Instant};

use api::{
    client::{Client, new_request_id},
    proto::{
        ChangeLabelsRequest, CreateVolumeRequest, Label, LabelChange, ListLabelsRequest, ListRequest, ListVmsRequest,
        ListVolumesRequest, SecurityGroupRequest,
    },
};
use futures::{StreamExt, TryStreamExt, stream};
use model::setting::{TENANT_SECURITY_GROUPS, TENANT_VOLUMES};
use prost::Message;
use serde::Serialize;
use testkit::cluster::Cluster;

use super::{TENANT, fleet::Fleet, populate};

pub const FACTOR: usize = 10;
const ALL: [Things; 4] = [Things::Machines, Things::Volumes, Things::Labels, Things::Rules];
const MACHINES_OF_A_HOST: usize = 100;
const RULES_OF_A_GROUP: usize = 10;
/// Times that each list and each change is measured. The median counts.
const LISTS: usize = 15;
const CHANGES: usize = 61;

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Things {
    Machines,
    Volumes,
    Labels,
    Rules,
}

/// Each figure is a pair: the smaller tenant's, and the larger one's.
#[derive(Debug, Serialize)]
pub struct Scaling {
    pub things: Things,
    pub count: [usize; 2],
    pub list_millis: [f64; 2],
    /// Size of all pages of the list, which a client holds. A controller holds one page at a time.
    pub list_bytes: [f64; 2],
    /// Time to add one more.
    pub change_millis: [f64; 2],
}

pub(super) struct Tenant {
    pub cluster: Cluster,
    client: Client,
    size: usize,
    _hosts: Fleet,
}

/// Reads `--tenant`.
///
/// # Errors
/// When it is no number, or 1: the labels that are timed do not fit on one machine.
pub fn size(text: &str) -> anyhow::Result<usize> {
    let size = text.parse()?;
    anyhow::ensure!(size != 1, "must be 0, or at least 2");
    Ok(size)
}

/// Measures a tenant with `size` of each thing, and one with [`FACTOR`] times as many.
///
/// # Errors
/// When a cloud does not come up or refuses, or a list is not complete.
pub async fn measure(root: &Path, size: usize) -> anyhow::Result<Vec<Scaling>> {
    let [few, many] = [Tenant::new(&root.join("a"), size).await?, Tenant::new(&root.join("b"), FACTOR * size).await?];
    let mut measured = Vec::new();
    for things in ALL {
        let list_millis = median_millis([&few, &many], LISTS, async |it, _| it.list(things).await.map(drop)).await?;
        let list_bytes = [few.list(things).await? as f64, many.list(things).await? as f64];
        let change_millis =
            median_millis([&few, &many], CHANGES, async |it, time| it.add(things, it.size + time).await).await?;
        measured.push(Scaling { things, count: [few.size, many.size], list_millis, list_bytes, change_millis });
    }
    few.cluster.stop().await?;
    many.cluster.stop().await?;
    Ok(measured)
}

/// The tenants take turns, so that background load affects both.
async fn median_millis(
    tenants: [&Tenant; 2],
    times: usize,
    call: impl AsyncFn(&Tenant, usize) -> anyhow::Result<()>,
) -> anyhow::Result<[f64; 2]> {
    let mut taken = [Vec::new(), Vec::new()];
    for time in 0..times {
        for (tenant, taken) in tenants.iter().zip(&mut taken) {
            let began = Instant::now();
            call(tenant, time).await?;
            taken.push(began.elapsed());
        }
    }
    Ok(taken.map(|mut taken| taken.select_nth_unstable(times / 2).1.as_secs_f64() * 1000.0))
}

/// Reads all pages of a list. Returns the sum of `count` over the pages, and their bytes.
macro_rules! pages {
    ($client:expr, $method:ident, $Request:ident, $count:expr) => {{
        let (mut after, mut things, mut bytes) = (String::new(), 0, 0);
        loop {
            let asked = $Request { tenant: TENANT.into(), after, ..Default::default() };
            let page = $client.read(asked, async |mut stub, request| stub.$method(request).await).await?;
            bytes += page.encoded_len();
            things += Some(&page).map_or(0, $count);
            after = page.next;
            if after.is_empty() {
                break (things, bytes);
            }
        }
    }};
}

impl Tenant {
    async fn new(root: &Path, size: usize) -> anyhow::Result<Self> {
        let cluster = populate::start(testkit::cluster::Share::One, root, 1).await?;
        populate::prepare(&cluster, root, size + CHANGES)?;
        Self::fill(cluster, size).await
    }

    /// Gives the tenant of a prepared cloud `size` of each thing. The agents' hosts are cordoned, and get none.
    pub async fn fill(cluster: Cluster, size: usize) -> anyhow::Result<Self> {
        let (client, hosts) = (cluster.client()?, size.div_ceil(MACHINES_OF_A_HOST));
        cluster.running_agents().iter().try_for_each(|host| populate::command(&cluster, &["node", "cordon", host]))?;
        populate::command(&cluster, &["setting", "set", TENANT_VOLUMES, "1000000"])?;
        populate::command(&cluster, &["setting", "set", TENANT_SECURITY_GROUPS, "10000"])?;
        populate::create_networks(&client, size).await?;
        let mut fleet = Fleet::attach(&cluster, hosts, populate::capacity(size, hosts)?).await?;
        fleet.beat(&cluster)?;
        populate::create(std::slice::from_ref(&client), size).await?;
        populate::at_rest(&cluster).await?;
        populate::place(&client, size).await?;
        populate::run(&fleet, size).await?;
        let tenant = Self { cluster, client, size, _hosts: fleet };
        each(size.div_ceil(RULES_OF_A_GROUP), async |number| tenant.create_group(number).await).await?;
        for things in [Things::Volumes, Things::Labels, Things::Rules] {
            each(size, async |number| tenant.add(things, number).await).await?;
        }
        populate::at_rest(&tenant.cluster).await?;
        Ok(tenant)
    }

    async fn create_group(&self, number: usize) -> anyhow::Result<()> {
        let asked = SecurityGroupRequest { tenant: TENANT.into(), name: format!("g{number}"), ..Default::default() };
        let call =
            self.client.mutate(new_request_id(), asked, async |mut stub, it| stub.create_security_group(it).await);
        Ok(call.await.map(drop)?)
    }

    /// Adds the thing with this number.
    async fn add(&self, things: Things, number: usize) -> anyhow::Result<()> {
        let (client, id, tenant) = (&self.client, new_request_id(), TENANT.to_owned());
        match things {
            Things::Machines => populate::create_one(client, format!("m{number}"), 0).await?,
            Things::Volumes => {
                let (name, size_bytes) = (format!("v{number}"), Some(1 << 20));
                let asked = CreateVolumeRequest { tenant, name, size_bytes, ..Default::default() };
                client.mutate(id, asked, async |mut stub, request| stub.create_volume(request).await).await?;
            }
            Things::Labels => {
                let set = vec![Label { key: format!("key-{}", number / self.size), value: "value".into() }];
                let change = Some(LabelChange { set, ..Default::default() });
                let asked =
                    ChangeLabelsRequest { tenant, things: vec![format!("vm-{}", number % self.size + 1)], change };
                client.mutate(id, asked, async |mut stub, request| stub.change_labels(request).await).await?;
            }
            Things::Rules => {
                let groups = self.size.div_ceil(RULES_OF_A_GROUP);
                let (name, add) = (format!("g{}", number % groups), vec![format!("tcp/{}", number / groups + 1)]);
                let asked = SecurityGroupRequest { tenant, name, add, ..Default::default() };
                client.mutate(id, asked, async |mut stub, request| stub.set_security_group(request).await).await?;
            }
        }
        Ok(())
    }

    /// Reads the whole list, and returns its size in bytes.
    async fn list(&self, things: Things) -> anyhow::Result<usize> {
        let client = &self.client;
        let (listed, bytes) = match things {
            Things::Machines => pages!(client, list_vms, ListVmsRequest, |page| page.vms.len()),
            Things::Volumes => pages!(client, list_volumes, ListVolumesRequest, |page| page.volumes.len()),
            Things::Labels => pages!(client, list_labels, ListLabelsRequest, |page| page.things.len()),
            Things::Rules => pages!(client, list_security_groups, ListRequest, |page| {
                page.security_groups.iter().map(|group| group.rules.len()).sum()
            }),
        };
        anyhow::ensure!(listed == self.size, "{listed} of {} {things:?} are listed", self.size);
        Ok(bytes)
    }
}

async fn each(count: usize, make: impl AsyncFn(usize) -> anyhow::Result<()>) -> anyhow::Result<()> {
    stream::iter(0..count)
        .map(async |number| make(number).await)
        .buffer_unordered(populate::CREATORS)
        .try_collect()
        .await
}
