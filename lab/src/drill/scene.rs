//! Makes expendable machines with backups for a drill, in its own tenant.

use std::{path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use api::{
    client::{Client, new_request_id},
    proto::{BackUpVmRequest, CreateNetworkRequest, CreateVmRequest, ImportImageHeader, ListRequest},
    status::VmStatus,
};
use cli::image_file::{self, ImageFormat};
use tokio::time::{Instant, sleep};

use super::ask::{self, ask, tell};

const NETWORK: &str = "drill";
pub const IMAGE: &str = "drill";
const RANGE: &str = "10.213.0.0/24";
/// Time limit for the machines: an image has to be copied, and emulated machines have to boot.
const READY: Duration = Duration::from_secs(600);
const LOOK_AGAIN: Duration = Duration::from_millis(200);

/// Machines that the drill makes for itself.
pub struct Own<'a> {
    pub image: &'a Path,
    pub machines: usize,
    pub recovery: &'a str,
}

/// Makes the machines and waits until each runs and its backup is safe.
///
/// # Errors
/// With one sentence.
pub async fn machines(client: &Client, tenant: &str, own: &Own<'_>) -> Result<()> {
    let body = CreateNetworkRequest {
        tenant: tenant.into(),
        name: NETWORK.into(),
        range: RANGE.into(),
        isolated: false,
        bridge: None,
        range6: String::new(),
    };
    tell!(client, create_network, body)?;
    import(client, tenant, own.image).await?;
    let flavors = ask!(client, list_flavors, ListRequest { limit: 1000, ..ListRequest::default() })?.flavors;
    let smallest = flavors.iter().min_by_key(|flavor| (flavor.memory_bytes, flavor.disk_bytes));
    let flavor = smallest.context("the cloud offers no flavor")?.name.clone();
    let names: Vec<String> = (1..=own.machines).map(|number| format!("drill-{number}")).collect();
    for name in &names {
        let body = CreateVmRequest {
            tenant: tenant.into(),
            name: name.clone(),
            image: IMAGE.into(),
            flavor: flavor.clone(),
            network: NETWORK.into(),
            recovery: own.recovery.into(),
            ..CreateVmRequest::default()
        };
        tell!(client, create_vm, body)?;
    }
    for name in &names {
        until(client, tenant, name, "runs", |vm| vm.status() == VmStatus::Running).await?;
        tell!(client, back_up_vm, BackUpVmRequest { tenant: tenant.into(), vm: name.clone(), full: false })?;
    }
    for name in &names {
        let safe = |vm: &api::proto::Vm| vm.backups.as_ref().is_some_and(|backups| backups.safe_at_millis > 0);
        until(client, tenant, name, "has a backup on another host", safe).await?;
    }
    spread(client, tenant).await
}

/// Waits until each image has all its copies, so that copying does not disturb the drill.
async fn spread(client: &Client, tenant: &str) -> Result<()> {
    let asked = Instant::now();
    loop {
        let images = ask::images(client, tenant).await?;
        let missing =
            images.iter().find(|image| image.tenant == tenant && image.replicas.len() < image.wanted_replicas as usize);
        let Some(missing) = missing else { return Ok(()) };
        ensure!(asked.elapsed() < READY, "{} has too few copies", missing.name);
        sleep(LOOK_AGAIN).await;
    }
}

async fn import(client: &Client, tenant: &str, path: &Path) -> Result<()> {
    let found = image_file::inspect(path, None).or_else(|_| image_file::inspect(path, Some(ImageFormat::Raw)))?;
    // On another thread, so that the tenant's heartbeat goes on.
    let file = path.to_owned();
    let digest = tokio::task::spawn_blocking(move || image_file::digest(&file, |_| {})).await??.to_string();
    let header = ImportImageHeader {
        tenant: tenant.into(),
        name: IMAGE.into(),
        format: found.format.name().into(),
        size_bytes: found.size_bytes,
        virtual_bytes: found.virtual_bytes,
        digest,
        needs: None,
        offset: None,
    };
    client.import_image(new_request_id(), header, path, |_| {}).await?;
    Ok(())
}

async fn until(
    client: &Client,
    tenant: &str,
    name: &str,
    what: &str,
    so: impl Fn(&api::proto::Vm) -> bool,
) -> Result<()> {
    let asked = Instant::now();
    loop {
        let vm = ask::vm(client, tenant, name).await?;
        if so(&vm) {
            return Ok(());
        }
        let given_up = vm.status() == VmStatus::Failed && vm.retry_at_millis == 0;
        ensure!(!given_up && asked.elapsed() < READY, "{name} is {}, and never {what}: {}", vm.status, vm.reason);
        sleep(LOOK_AGAIN).await;
    }
}
