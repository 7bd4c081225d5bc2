//! `make accept PART=volumes`: volumes and machines on a real Ceph.
//!
//! Most lines share one cloud and one guest, `web`, which counts on its root volume. Each leaves them as it found them.

use std::{
    cell::RefCell,
    time::{Duration, SystemTime},
};

use anyhow::Result;
use testkit::{
    ceph::takeover::Trial,
    cloud::Cloud,
    counter::{Counter, Takeover},
    guest::build_image,
    storage_cloud::{POOL, StorageCloud, obstacle},
};

use super::{Line, Seen, median};

pub mod bill;
mod data_disks;
mod increments;
mod inside;
mod kills;
mod live_moves;
mod outage;
mod running_disks;
mod sizes;
mod snapshots;
mod takeovers;
pub mod trial;
mod verbs;
mod whole;

/// A line on the shared cloud.
macro_rules! shared {
    ($what:literal, $bar:literal, $attempt:expr) => {
        Line { what: $what, bar: $bar, attempt: || Box::pin(with_site($attempt)) }
    };
}

pub fn lines() -> Vec<Line> {
    let mut lines = vec![
        Line {
            what: "200 takeovers from a killed, frozen, cut-off or idle owner, with numbered writes",
            bar: "0 flushed writes lost, 0 late writes; without the fence the test fails",
            attempt: || Box::pin(async { without_guests(|| trial::takeovers(200)) }),
        },
        Line {
            what: "5 takeovers on three OSDs and three copies, one OSD killed together with each owner",
            bar: "the same",
            attempt: || Box::pin(async { without_guests(|| trial::takeovers_with_an_osd(5)) }),
        },
        Line {
            what: "The agent killed at each step of each job",
            bar: "no image without a row, no row stuck, the bill exact",
            attempt: || Box::pin(async { alone(|cloud| kills::at_each_step(cloud, kills::Victim::Agent)) }),
        },
        Line {
            what: "The leader killed at each step of each job",
            bar: "the same",
            attempt: || Box::pin(async { alone(|cloud| kills::at_each_step(cloud, kills::Victim::Leader)) }),
        },
        Line {
            what: "The agent, QEMU or the leader killed at each step of a VM's snapshot and revert",
            bar: "all data is there, nothing is left, the bill exact",
            attempt: || Box::pin(async { alone(kills::in_snapshots) }),
        },
        shared!(
            "A snapshot in Ceph of a guest that counts on three disks",
            "at most 3 s, with a pause of at most 2 s; after a revert the numbers differ by at most 1",
            snapshots::one_moment
        ),
        shared!("A snapshot in Ceph and its revert, at ten times the data", "at most 1.5 times", snapshots::by_size),
        shared!(
            "Live moves of a guest that counts, from an overlay to Ceph and back",
            "equal bytes; a pause of at most 1.2 times a plain migration's",
            live_moves::both_ways
        ),
        shared!(
            "A live move is cancelled, its target fills, or an agent, libvirtd, QEMU or the leader is killed",
            "one copy counts, no flushed write is lost, nothing is left without a row",
            live_moves::interrupted
        ),
        shared!("A volume from an image, until ready: 1 TiB beside 1 GiB", "at most 1.5 times", sizes::creation),
    ];
    lines.extend(seen_by_guests());
    lines.extend([
        shared!("A backup with an empty volume of 1 TiB, beside 1 GiB", "at most 2 times", increments::empty_volume),
        shared!("Live migration with a volume of 10 GiB, beside 100 MiB", "at most 1.2 times", sizes::migration),
        shared!(
            "200 detaches, each repeated until it is refused",
            "each volume attaches again",
            data_disks::repeated_detaches
        ),
        shared!("Ceph away for two minutes", "no guest error, no host lost; a local machine starts", outage::away),
        shared!("A host loses power, until QEMU runs elsewhere", "median at most 12 s", takeovers::power),
        shared!(
            "10 takeovers of a real guest, whose host loses power, is frozen or is cut off",
            "0 flushed writes lost, 0 late writes",
            takeovers::ten
        ),
        shared!(
            "A real guest on three OSDs and three copies, one OSD killed together with the host",
            "no flushed write lost",
            takeovers::with_an_osd
        ),
    ]);
    lines
}

/// Returns the lines without a figure, which `make test-long` runs too.
pub fn seen_by_guests() -> Vec<Line> {
    vec![
        shared!(
            "A volume in Ceph, in a guest that runs",
            "it comes, grows, is copied by snapshot, clone and backup, migrates and goes",
            |site| inside::life(site, POOL)
        ),
        shared!("A local volume, in a guest that runs", "the same", |site| inside::life(site, "local")),
        shared!(
            "Disks on the host of a guest that runs",
            "each grows; data disks come and go; a migration and a backup keep them",
            |site| running_disks::in_pool(site, "local")
        ),
        shared!("Disks in Ceph of a guest that runs", "the same", |site| running_disks::in_pool(site, POOL)),
        shared!(
            "Changes of disks on the host at bad moments",
            "the guest has what 'vm show' says, and each copy has its own moment",
            |site| running_disks::at_bad_moments(site, "local")
        ),
        shared!("Changes of disks in Ceph at bad moments", "the same", |site| running_disks::at_bad_moments(
            site, POOL
        )),
        shared!(
            "Each verb on each form of disk on the host, running and stopped",
            "the guest has its bytes and no reboot, or the command asks for a stop",
            |site| verbs::each_on_each_disk(site, "local")
        ),
        shared!("Each verb on each form of disk in Ceph, running and stopped", "the same", |site| {
            verbs::each_on_each_disk(site, POOL)
        }),
        shared!(
            "Three snapshots in Ceph, growth, a migration, and the deletion of the middle one",
            "the other two revert exactly, and the next backup is right",
            snapshots::history
        ),
        shared!("A full and an incremental backup of a root volume", "each restores its data", inside::backups),
        shared!(
            "A backup of a guest that counts on its root disk and two volumes, restored after all is deleted",
            "all three are of one moment",
            whole::one_moment
        ),
        shared!(
            "Increments with two volumes, through a detach, a migration, a resize, a revert and a stop",
            "each backup has the guest's bytes; an increment is at most 1.5 times the change",
            increments::two_volumes
        ),
        shared!("vm move-disk, to local and back", "the guest counts on from the same number", inside::move_disk),
        shared!(
            "Eight data disks in Ceph, through a lost host, a migration, a clone, a restore and a move",
            "the guest sees the same addresses, serial numbers and data",
            data_disks::on_virtio
        ),
        shared!("Eight data disks on Windows hardware, moved to Ceph", "the same", data_disks::on_windows_hardware),
        shared!("A rehearsal of a guest that reads a volume at boot", "it has the volume", data_disks::rehearsal),
        shared!("UEFI variables of a machine whose host loses power", "the guest finds them elsewhere", inside::uefi),
    ]
}

/// Takes three guests through all that may break a chain of backups.
pub fn backup_chains() -> Seen {
    alone(increments::chains)
}

/// Whether the promise was kept, and what was measured.
type Measured = Result<(bool, String)>;

struct Site {
    storage: StorageCloud,
    web: Counter,
    /// Every takeover of `web` so far. Each costs a boot, so two lines judge the same ones.
    takeovers: Vec<Takeover>,
}

thread_local! {
    static CLOUD: RefCell<Option<Cloud>> = const { RefCell::new(None) };
    static SITE: RefCell<Option<Site>> = const { RefCell::new(None) };
}

/// Removes the shared cloud when it is dropped.
pub struct Shared;

impl Drop for Shared {
    fn drop(&mut self) {
        SITE.take();
        if let Some(Err(error)) = CLOUD.take().map(|cloud| cloud.down()) {
            eprintln!("{error}");
        }
    }
}

/// Runs an attempt on the shared cloud. If an attempt breaks off, the next attempt gets a new cloud.
async fn with_site<T: Into<Seen>>(attempt: fn(&mut Site) -> Result<T>) -> Seen {
    if let Some(why) = obstacle() {
        return Seen::Skipped(why);
    }
    // Yield here so that an interrupt is noticed, because the attempts themselves block.
    tokio::time::sleep(Duration::from_millis(10)).await;
    let open = || {
        let storage = StorageCloud::open(&new_cloud()?)?;
        storage.import(&build_image(&[])?, "guest")?;
        let web = Counter::create(&storage, "web", &format!("--image guest --flavor it --storage-pool {POOL}"))?;
        anyhow::Ok(Site { storage, web, takeovers: Vec::new() })
    };
    seen(SITE.take().map_or_else(open, Ok).and_then(|mut site| attempt(&mut site).inspect(|_| SITE.set(Some(site)))))
}

fn without_guests(attempt: fn() -> Measured) -> Seen {
    Trial::obstacle().map_or_else(|| seen(attempt()), Seen::Skipped)
}

/// Runs an attempt that starts a cloud of its own.
fn alone(attempt: fn(Cloud) -> Measured) -> Seen {
    let _cloud = Shared;
    obstacle().map_or_else(|| seen(new_cloud().and_then(attempt)), Seen::Skipped)
}

fn new_cloud() -> Result<Cloud> {
    drop(Shared);
    let cloud = Cloud::new(&std::env::temp_dir().join(format!("tfv-{}", std::process::id())))?;
    CLOUD.set(Some(cloud.clone()));
    Ok(cloud)
}

fn seen(measured: Result<impl Into<Seen>>) -> Seen {
    match measured {
        Ok(seen) => seen.into(),
        Err(error) => Seen::Failed(format!("{error:#}{}", keep_logs().unwrap_or_default())),
    }
}

/// Moves the logs out of the cloud's folder; returns words that say where they are.
fn keep_logs() -> Option<String> {
    let cloud = CLOUD.with_borrow(Clone::clone)?;
    let logs = cloud.dir().with_file_name(format!("trefoil-volumes-logs-{}", unix_millis()));
    std::fs::rename(cloud.dir().join("log"), &logs).ok()?;
    Some(format!("; logs: {}", logs.display()))
}

fn unix_millis() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}
