//! What a real guest sees of its volumes.

use std::{path::Path, process::Command};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use testkit::{
    ceph::Ceph,
    cloud::{CHANGE, finish, rows, until},
    counter::Loss,
    guest::build_image,
    guest_disk::{ABSENT, FAR, NEAR, ROOT, shows, write},
    storage_cloud::POOL,
};

use super::{Measured, Site, takeovers::beside_web};
use crate::accept::guests::booted::{UEFI_ONLY, VARIABLE};

pub(super) fn life(site: &mut Site, pool: &str) -> Measured {
    let Site { storage, web, .. } = site;
    let (cloud, found) = (&storage.cloud, web.has_booted(storage)?);
    storage.run(&format!("volume create db 64M --storage-pool {pool} --wait; volume attach db web --wait"))?;
    shows(cloud, &web.guest, "db", "64")?;
    write(cloud, &web.guest, "db", NEAR, "one")?;
    storage.run("volume grow db 128M --wait")?;
    shows(cloud, &web.guest, "db", "128 one")?;
    write(cloud, &web.guest, "db", FAR, "two")?;
    let snapshot = storage.ask("volume snapshot create db before --wait")?;
    write(cloud, &web.guest, "db", NEAR, "three")?;
    storage.run("volume create old --from-snapshot before --wait; volume clone db twin --wait")?;
    write(cloud, &web.guest, "db", FAR, "four")?;
    let backup = id_of(&storage.ask("volume backup db --wait")?["copy"])?;
    storage.run(&format!("volume create back --from-image {backup} --storage-pool {pool} --wait"))?;
    write(cloud, &web.guest, "db", NEAR, "five")?;
    storage.run("volume attach old web --wait; volume attach twin web --wait; volume attach back web --wait")?;
    web.migrate(storage)?;
    let all = [("old", "128 one two"), ("twin", "128 three two"), ("back", "128 three four"), ("db", "128 five four")];
    for (name, words) in all {
        shows(cloud, &web.guest, name, words)?;
        write(cloud, &web.guest, name, FAR, "six")?;
        storage.run(&format!("volume detach {name} --wait"))?;
        shows(cloud, &web.guest, name, ABSENT)?;
    }
    // A detached local volume stays behind, and has to follow the machine.
    web.migrate(storage)?;
    storage.run("volume attach db web --wait")?;
    shows(cloud, &web.guest, "db", "128 five six")?;
    storage.run("volume detach db --wait; volume snapshot delete before --wait")?;
    all.iter().try_for_each(|(name, _)| storage.run(&format!("volume delete {name} --wait")))?;
    ensure!(web.has_booted(storage)? == found, "the guest was started again");
    Ok((true, format!("all of it, in one boot; the snapshot's consistency is {}", snapshot["consistency"])))
}

pub(super) fn backups(site: &mut Site) -> Measured {
    let Site { storage, web, .. } = site;
    let cloud = &storage.cloud;
    for (mib, word) in [(NEAR, "full"), (FAR, "increment")] {
        write(cloud, &web.guest, ROOT, mib, word)?;
        storage.run("backup create web --wait")?;
    }
    write(cloud, &web.guest, ROOT, NEAR, "later")?;
    let backups = rows(storage.ask("backup list --vm web")?, "images")?;
    let [.., full, increment] = &backups[..] else { bail!("there are no two backups: {backups:?}") };
    ensure!(full["chain_length"] == 1 && increment["chain_length"] == 2, "they are no chain: {backups:?}");
    let restore = format!("backup restore {} copy --flavor it --network blue", id_of(increment)?);
    storage.run(&format!("{restore} --storage-pool {POOL} --wait"))?;
    let copy = storage.guest("copy")?;
    copy.booted(cloud)?;
    shows(cloud, &copy, ROOT, "1024 full increment")?;
    storage.run(&format!("volume create first --from-image {} --storage-pool {POOL} --wait", id_of(full)?))?;
    storage.run("volume attach first copy --wait")?;
    shows(cloud, &copy, "first", "1024 full")?;
    storage.run("vm delete copy --wait; volume delete first --wait")?;
    let (whole, part) = (&full["size_bytes"], &increment["size_bytes"]);
    Ok((part.as_u64() < whole.as_u64(), format!("both; they have {whole} and {part} bytes")))
}

pub(super) fn move_disk(site: &mut Site) -> Measured {
    let Site { storage, web, .. } = site;
    let mut seen = Vec::new();
    for pool in ["local", POOL] {
        let flushed = web.counts(&storage.cloud)?;
        storage.run("vm stop web --wait")?;
        let moved = storage.ask(&format!("vm move-disk web {pool} --wait"))?;
        ensure!(moved["storage_pool"] == pool, "it is in {}", moved["storage_pool"]);
        storage.run("vm start web --wait")?;
        let found = web.has_booted(storage)?;
        ensure!(found >= flushed, "it had flushed {flushed}, and found {found} in {pool}");
        seen.push(format!("{found} in {pool}"));
        if pool == "local" {
            // This migration has to copy the root disk, and to leave the volume alone.
            storage.run(&format!("volume create db 64M --storage-pool {POOL} --wait; volume attach db web --wait"))?;
            shows(&storage.cloud, &web.guest, "db", "64")?;
            write(&storage.cloud, &web.guest, "db", NEAR, "kept")?;
            web.migrate(storage)?;
        }
    }
    shows(&storage.cloud, &web.guest, "db", "64 kept")?;
    storage.run("volume detach db --wait; volume delete db --wait")?;
    let policy = web.guest.show(&storage.cloud)?["recovery"].take();
    ensure!(policy == "available", "back in Ceph its policy of recovery is {policy}");
    Ok((web.late_writes(&storage.cloud)? == 0, format!("it found {}", seen.join(", and "))))
}

pub(super) fn uefi(site: &mut Site) -> Measured {
    let (storage, folder) = (&site.storage, tempfile::tempdir()?);
    let mut convert = Command::new("sh");
    convert.args(["-ec", UEFI_ONLY]).env("small", build_image(&[])?).current_dir(&folder);
    finish("the image for UEFI", &convert.output()?)?;
    storage.import(&folder.path().join("image").to_string_lossy(), "uefi")?;
    storage.run("flavor create uefi --vcpus 1 --memory 256M --disk 1G")?;
    let mut efi = beside_web(site, "efi", &format!("--image uefi --flavor uefi --storage-pool {POOL}"))?;
    // The first four bytes say that the variable is not volatile.
    efi.guest.runs(&storage.cloud, &format!(r"{VARIABLE}; printf '\7\0\0\0%s' 42kept >$v"))?;
    until("the variable is in Ceph", CHANGE, || is_saved(&storage.ceph, "42kept", &folder.path().join("variables")))?;
    let takeover = efi.lose_host(storage, Loss::Power)?;
    let read = efi.guest.runs(&storage.cloud, &format!("{VARIABLE}; cat $v | tail -c 6"))?;
    storage.run("vm delete efi --wait")?;
    Ok((read == "42kept" && takeover.is_clean(), format!("it reads '{read}'; {takeover}")))
}

fn is_saved(ceph: &Ceph, word: &str, scratch: &Path) -> Result<Option<()>> {
    let image = ceph.images()?.into_iter().find(|image| image.ends_with("-vars")).context("no image has variables")?;
    ceph.rbd(&["export", "--no-progress", &format!("{}/{image}", Ceph::POOL), &scratch.to_string_lossy()])?;
    let bytes = std::fs::read(scratch)?;
    std::fs::remove_file(scratch)?;
    Ok(bytes.windows(word.len()).any(|part| part == word.as_bytes()).then_some(()))
}

fn id_of(row: &Value) -> Result<String> {
    Ok(row["id"].as_str().with_context(|| format!("no id in {row}"))?.to_owned())
}
