//! Makes Ceph's first monitor, and the second and third. Each has a manager beside it.

use std::{
    fs::{self, File},
    net::{IpAddr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use api::error::ErrorCode;
use nodeagent::pool::managed::COPIES;
use nodeagent::pool::{
    managed::Marker,
    rbd::tool::{in_memory, path_of},
};

use super::{
    super::{report::Report, units},
    ceph::{Ceph, NETWORK_HINT, run, run_with_files},
    files::{self, ADMIN_KEYRING, MONITOR_PORT, SystemConf},
    record::Record,
    upkeep,
};

/// A dead server stalls all guests until Ceph notices it. These settings shorten that, as do some of `upkeep`.
const SETTINGS: &str = "[global]
osd_heartbeat_grace = 5
osd_heartbeat_interval = 1
mon_warn_on_slow_ping_time = 1000
mon_osd_adjust_heartbeat_grace = false
mon_client_ping_interval = 1
mon_client_ping_timeout = 5
osd_pool_default_pg_autoscale_mode = off
[mon]
mon_lease = 2
mon_election_timeout = 2
mon_data_avail_warn = 8
";

fn store(name: &str) -> PathBuf {
    Path::new("/var/lib/ceph/mon").join(format!("ceph-{name}"))
}

fn new_keyring(user: &str, caps: &[&str], timeout: Duration) -> Result<String> {
    let caps: String = caps.iter().map(|of| format!("\tcaps {of} = \"allow *\"\n")).collect();
    Ok(format!("[{user}]\n\tkey = {}\n{caps}", run(&["ceph-authtool", "--gen-print-key"], timeout)?.trim()))
}

/// Makes the first monitor, the settings and the pool's users.
pub fn found(name: &str, address: IpAddr, record: &Record, timeout: Duration, report: &mut Report) -> Result<()> {
    let own = SocketAddr::new(address, MONITOR_PORT);
    let is_begun = SystemConf::read(Some(&record.fsid))?.is_some();
    let left = [store(name), ADMIN_KEYRING.into()].into_iter().find(|path| !is_begun && path.exists());
    let left = left.map(|path| format!("{} is left from another Ceph: move it away", path.display()));
    ensure!(left.is_none(), ErrorCode::Precondition.error(left.unwrap_or_default()));
    SystemConf { fsid: record.fsid.clone(), address }.write(&[own], report)?;
    if !store(name).exists() {
        must_be_free(own)?;
        let admin = new_keyring("client.admin", &["mon", "osd", "mgr", "mds"], timeout)?;
        files::write(Path::new(ADMIN_KEYRING), &admin, 0o600, report)?;
        let (map, listed) = (in_memory(b"")?, format!("[v2:{own}]"));
        let words =
            ["monmaptool", "--create", "--clobber", "--fsid", &record.fsid, "--addv", name, &listed, &path_of(&map)];
        run_with_files(&words, &[&map], timeout)?;
        make_store(name, &map, &(new_keyring("mon.", &["mon"], timeout)? + &admin), timeout)?;
        report.did(format!("founded the Ceph {}, with a monitor at {own}", record.fsid));
    }
    start_if_made(name, report)?;
    let ceph = Ceph::new(&files::admin_keyring().with_context(|| format!("cannot read {ADMIN_KEYRING}"))?, timeout)?;
    wait_for_quorum(&ceph, name)?;
    ceph.run_with_input(&["config", "assimilate-conf", "--in-file", "-"], SETTINGS)?;
    for (user, caps) in upkeep::users() {
        ceph.run(&[&["auth", "get-or-create", user][..], &caps.each_ref().map(String::as_str)].concat())?;
    }
    // From here on, this host's agent can hand the keys to other servers.
    files::write_pool_files(record, &ceph.pool_keys()?, Some(true), report)?;
    files::write_marker(
        record,
        &Marker { fsid: record.fsid.clone(), ..files::marker(record).unwrap_or_default() },
        report,
    )
}

pub fn start_if_made(name: &str, report: &mut Report) -> Result<()> {
    if store(name).exists() {
        units::start(&["ceph.target", "ceph-mon.target", &format!("ceph-mon@{name}")], report)?;
    }
    Ok(())
}

/// Returns whether this machine has a monitor afterwards.
pub fn add_if_needed(ceph: &Ceph, name: &str, address: IpAddr, report: &mut Report) -> Result<bool> {
    let (cluster, own, unit) = (ceph.cluster()?, SocketAddr::new(address, MONITOR_PORT), format!("ceph-mon@{name}"));
    let listed = cluster.monitor(name);
    if let Some(other) = listed.and_then(|it| it.address).filter(|it| *it != own) {
        let cure =
            format!("use that address, or first run 'trefoil storage-pool remove-host {name}' on another server");
        return Err(ErrorCode::Precondition.error(format!("Ceph has a monitor '{name}' at {other}: {cure}")).into());
    }
    if listed.is_none() && cluster.monitors.len() >= COPIES {
        // The store of a monitor that was removed would fail to start for ever.
        if store(name).exists() {
            units::systemctl(&["disable", "--now", &unit, &format!("ceph-mgr@{name}")])?;
            fs::remove_dir_all(store(name))?;
        }
        return Ok(false);
    }
    // A store that Ceph does not list is that of a removed monitor, or of one that has not joined yet.
    if listed.is_none() || !store(name).exists() {
        let (map, keyring) = (ceph.monitor_map()?, ceph.run(&["auth", "get", "mon."])?);
        units::systemctl(&["stop", &unit])?;
        must_be_free(own)?;
        make_store(name, &map, &keyring, ceph.timeout)?;
        report.did(format!("added a monitor at {own}"));
    }
    files::write(Path::new(ADMIN_KEYRING), &fs::read_to_string(path_of(&ceph.keyring))?, 0o600, report)?;
    start_if_made(name, report)?;
    if !listed.is_some_and(|it| it.is_in_quorum) {
        wait_for_quorum(ceph, name)?;
    }
    add_manager(ceph, name, report).map(|()| true)
}

fn must_be_free(address: SocketAddr) -> Result<()> {
    TcpListener::bind(address).map(drop).with_context(|| format!("a monitor cannot listen at {address}"))
}

/// The store gets its name when it is whole.
fn make_store(name: &str, map: &File, keyring: &str, timeout: Duration) -> Result<()> {
    let (store, keyring) = (store(name), in_memory(keyring.as_bytes())?);
    let draft = store.with_file_name(".trefoil-draft");
    let _ = fs::remove_dir_all(&draft);
    let folder = draft.to_string_lossy();
    // Without a log, root leaves no file that the daemon's user cannot open.
    let options =
        ["--mon-data", &folder, "--monmap", &path_of(map), "--keyring", &path_of(&keyring), "--log-file", "/dev/null"];
    run_with_files(&[&["ceph-mon", "--mkfs", "--id", name][..], &options].concat(), &[map, &keyring], timeout)?;
    run(&["chown", "--recursive", "ceph:ceph", &folder], timeout)?;
    run(&["sync", "--file-system", &folder], timeout)?;
    if store.exists() {
        fs::remove_dir_all(&store)?;
    }
    fs::rename(&draft, &store)?;
    Ok(File::open(store.parent().unwrap_or(&store))?.sync_all()?)
}

fn wait_for_quorum(ceph: &Ceph, name: &str) -> Result<()> {
    let hint = format!("{NETWORK_HINT}; see journalctl -u ceph-mon@{name}");
    ceph.wait("this monitor is in Ceph's quorum", &hint, || {
        Ok(ceph.cluster()?.monitor(name).is_some_and(|it| it.is_in_quorum))
    })
}

fn add_manager(ceph: &Ceph, name: &str, report: &mut Report) -> Result<()> {
    let (folder, unit) = (format!("/var/lib/ceph/mgr/ceph-{name}"), format!("ceph-mgr@{name}"));
    let caps = ["mon", "allow profile mgr", "osd", "allow *", "mds", "allow *"];
    let keyring = ceph.run(&[&["auth", "get-or-create", &format!("mgr.{name}")][..], &caps].concat())?;
    if files::write(&Path::new(&folder).join("keyring"), &keyring, 0o600, report)? {
        units::systemctl(&["stop", &unit])?;
    }
    run(&["chown", "--recursive", "ceph:ceph", &folder], ceph.timeout)?;
    units::start(&["ceph-mgr.target", &unit], report)
}
