//! Times the commands that move a disk's bytes, beside `qemu-img convert` with a flush, on two real hosts and at two sizes.
//!
//! The stock tool copies within one file system. It is run once for each copy that the command leaves, and compresses
//! the first copy of a backup, as a host does. A live migration is compared with `virsh migrate`, without encryption.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read},
    path::Path,
    process::Command,
    time::Instant,
};

use anyhow::{Context, Result};
use serde::Serialize;
use testkit::cloud::{Cloud, finish};

use super::{TENANT, tenant::FACTOR};

const ROUNDS: usize = 3;
const LIVE: &str = "migration, live";

#[derive(Debug, Serialize)]
pub struct Transfer {
    pub what: &'static str,
    pub mib: u64,
    /// The medians of the rounds.
    pub seconds: f64,
    pub stock_seconds: f64,
}

/// # Errors
/// When the cloud does not come up, or a command fails.
pub fn measure(mib: u64) -> Result<Vec<Transfer>> {
    let cloud = Cloud::new(&std::env::temp_dir().join(format!("tfcopy{}", std::process::id())))?;
    let measured = in_cloud(&cloud, mib);
    cloud.down()?;
    measured
}

fn in_cloud(cloud: &Cloud, mib: u64) -> Result<Vec<Transfer>> {
    cloud.run(&["up", "--hosts", "2", "--hypervisor", "libvirt"])?;
    cloud.run(&["tenant", "create", TENANT])?;
    cloud.run(&["network", "create", "blue", "--range", "10.0.0.0/24", "--tenant", TENANT])?;
    let mut transfers = Vec::new();
    for mib in [mib, FACTOR as u64 * mib] {
        let mut times = BTreeMap::<_, [Vec<f64>; 2]>::new();
        for _ in 0..ROUNDS {
            for (what, pair) in round(cloud, mib)? {
                times.entry(what).or_default().iter_mut().zip(pair).for_each(|(all, it)| all.push(it));
            }
        }
        transfers.extend(times.into_iter().map(|(what, pair)| {
            let [seconds, stock_seconds] =
                pair.map(|mut all| *all.select_nth_unstable_by(ROUNDS / 2, f64::total_cmp).1);
            Transfer { what, mib, seconds, stock_seconds }
        }));
    }
    Ok(transfers)
}

/// Returns the seconds of each command, and of the stock tool.
fn round(cloud: &Cloud, mib: u64) -> Result<Vec<(&'static str, [f64; 2])>> {
    let [source, exported] = ["source.raw", "exported.raw"].map(|name| cloud.dir().join(name));
    // New bytes each time, so that no host has them yet.
    let mut file = File::create(&source)?;
    io::copy(&mut File::open("/dev/urandom")?.take(mib << 20), &mut file)?;
    file.sync_all()?;
    let typed = |line: &str| cloud.ask_for(TENANT, line.split(' '));
    let mut times = Vec::new();
    let mut timed = |what, copies: usize, line: &str| {
        let began = Instant::now();
        typed(line)?;
        let seconds = began.elapsed().as_secs_f64();
        let stock = (0..copies).map(|copy| match what {
            LIVE => virsh_migrate(cloud, &source, mib),
            _ => convert(&source, what == "backup" && copy == 0),
        });
        times.push((what, [seconds, stock.sum::<Result<f64>>()?]));
        anyhow::Ok(())
    };
    timed("import", 2, &format!("image import {} --name disk --format raw", source.display()))?;
    timed("export", 1, &format!("image export disk {}", exported.display()))?;
    let vm = typed(&format!("vm create web --image disk --flavor tiny --disk {}MiB --network blue --wait", 2 * mib))?;
    typed("vm stop web --grace 0 --wait")?;
    // Only what a VM has written moves with it.
    let [id, host] = ["id", "node"].map(|field| vm[field].as_str().context("the VM has no host"));
    let overlay = format!("{}/*/*/vms/{}/disk.qcow2", cloud.dir().display(), id?);
    let write = format!("qemu-img convert -n -t writeback -f raw -O qcow2 {} {overlay}", source.display());
    cloud.run(&["lab", "exec", host?, "sh", "-c", &write])?;
    timed("migration, stopped", 1, "vm migrate web --wait")?;
    typed("vm start web --wait")?;
    timed(LIVE, 1, "vm migrate web --wait")?;
    timed("backup", 2, "backup create web --full --wait")?;
    timed("clone", 1, "vm clone web twin --stopped --wait")?;
    typed("vm stop web --grace 0 --wait")?;
    timed("restore", 1, "backup restore web --in-place --discard-changes --wait")?;
    for line in ["vm delete twin --wait", "vm delete web --wait"] {
        typed(line)?;
    }
    for backup in typed("backup list")?.as_array().into_iter().flatten() {
        typed(&format!("backup delete {}", backup["id"].as_str().context("no id")?))?;
    }
    typed("image retire disk")?;
    fs::remove_file(exported)?;
    Ok(times)
}

fn convert(source: &Path, compresses: bool) -> Result<f64> {
    let (target, began) = (source.with_extension("qcow2"), Instant::now());
    let mut convert = Command::new("qemu-img");
    convert.args(["convert", "-t", "writeback", "-f", "raw", "-O", "qcow2"]).args([source, &target]);
    if compresses {
        convert.args(["-c", "-W", "-o", "compression_type=zstd"]);
    }
    finish("qemu-img convert", &convert.output()?)?;
    let seconds = began.elapsed().as_secs_f64();
    fs::remove_file(target)?;
    Ok(seconds)
}

/// Moves a domain of the flavor's size from the first host to the second, with a disk that has the source's bytes.
fn virsh_migrate(cloud: &Cloud, source: &Path, mib: u64) -> Result<f64> {
    let (dir, source) = (cloud.dir().display(), source.display());
    let on = |host, script: String| {
        cloud.run(&["lab", "exec", host, "sh", "-ec", &format!("mkdir -pm 777 {dir}/plain; cd {dir}/plain; {script}")])
    };
    for host in ["h1", "h2"] {
        let xml = format!(
            "<domain type='qemu'><name>plain</name><uuid>{}</uuid><memory unit='MiB'>96</memory><os><type>hvm</type></os>\
             <devices><disk><driver type='qcow2'/><source file='{dir}/plain/{host}.qcow2'/><target dev='vda'/></disk></devices>\
             </domain>",
            uuid::Uuid::max()
        );
        fs::write(format!("{dir}/{host}.xml"), xml)?;
    }
    on("h1", format!("qemu-img convert -t writeback -f raw -O qcow2 {source} h1.qcow2; virsh create ../h1.xml"))?;
    let began = Instant::now();
    let migrate = format!(
        "qemu-img create -f qcow2 h2.qcow2 {mib}M; virsh migrate --live --p2p --copy-storage-all --xml ../h2.xml \
         --migrateuri unix://$PWD/memory --disks-uri unix://$PWD/disk plain qemu+unix:///system?socket={dir}/h2/run/libvirt/libvirt-sock"
    );
    on("h1", migrate)?;
    let seconds = began.elapsed().as_secs_f64();
    on("h2", "virsh destroy plain; rm ./*".into())?;
    Ok(seconds)
}
