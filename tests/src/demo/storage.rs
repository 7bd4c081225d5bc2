//! The story of `make demo STORY=storage`: a guest counts on its disk in Ceph, loses its host, and counts on elsewhere.

use anyhow::{Context, Result, bail, ensure};
use testkit::{
    cloud::Cloud,
    counter::{Counter, Loss},
    guest::build_image,
    guest_disk::{self, FAR, NEAR},
    storage_cloud::{POOL, StorageCloud, obstacle},
};

use super::teller::Teller;

pub(super) fn story(cloud: &Cloud, teller: &mut Teller) -> Result<()> {
    if let Some(obstacle) = obstacle() {
        bail!("this story cannot be told here: {obstacle}");
    }
    let mut site = None;
    teller.step("three controllers, three hosts with libvirt, and a small Ceph that ends with this story", || {
        site.insert(StorageCloud::open(cloud)?).import(&build_image(&[])?, "guest")?;
        cloud.run(&["storage-pool", "list"])
    })?;
    let (site, mut web) = (site.context("there is no cloud")?, None);
    teller.step("a machine on the pool counts on its disk, and flushes each number", || {
        let words = format!("--image guest --flavor it --storage-pool {POOL}");
        let web = web.insert(Counter::create(&site, "web", &words)?);
        Ok(format!("web on {} has counted to {}", web.guest.node, web.counts(cloud)?))
    })?;
    let mut web = web.context("there is no machine")?;
    teller.step("it gets a volume, which grows while it runs", || {
        site.run(&format!("volume create db 64M --storage-pool {POOL} --wait; volume attach db web --wait"))?;
        guest_disk::shows(cloud, &web.guest, "db", "64")?;
        guest_disk::write(cloud, &web.guest, "db", NEAR, "one")?;
        site.run("volume grow db 128M --wait")?;
        guest_disk::shows(cloud, &web.guest, "db", "128 one")?;
        guest_disk::write(cloud, &web.guest, "db", FAR, "two")?;
        cloud.run(&["volume", "list", "--tenant", site.tenant.name])
    })?;
    teller.step("it migrates without copying a disk", || {
        let (from, took) = (web.guest.node.clone(), web.migrate(&site)?);
        Ok(format!("from {from} to {} in {took:.1?}; it has counted to {}", web.guest.node, web.counts(cloud)?))
    })?;
    for (what, loss) in [
        ("its host loses power: it counts on from the same number elsewhere", Loss::Power),
        ("its host loses the controllers, and the guest writes on: Ceph refuses it before the next runs", Loss::CutOff),
    ] {
        teller.step(what, || {
            let takeover = web.lose_host(&site, loss)?;
            ensure!(takeover.is_clean(), "{takeover}");
            guest_disk::shows(cloud, &web.guest, "db", "128 one two")?;
            Ok(format!("{takeover}\nit has counted on to {}, and its volume is as it was", web.counts(cloud)?))
        })?;
    }
    teller.step("the bill", || cloud.run(&["bill", "show", "--tenant", site.tenant.name]))
}
