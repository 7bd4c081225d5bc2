//! VMs that boot from another hypervisor's files on a real NFS server, and are copied behind their guests.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::Value;
use testkit::{cloud::until, nfs::Ganesha};

use super::{Guest, SECTOR, Seen, Stock, TIMEOUT, lose, with_pool};

/// `TIMES` chooses another number. The last kill is the loss of a host.
const KILLS: usize = 20;
const MAC: &str = "00:50:56:00:00:07";

/// Runs a guest under plain libvirt on a mount made by hand, and leaves its XML on the export. Modes change by that mount too,
/// because Ganesha caches them.
const PLAIN_LIBVIRT: &str = r#"
    mkdir -p /mnt/nas; mount -i -t nfs -o vers=3,nolock,proto=tcp,mountproto=tcp,addr=192.0.2.254 192.0.2.254:$export /mnt/nas
    cat >/tmp/old.xml <<END
<domain type='qemu'><name>box</name><memory unit='MiB'>32</memory><os><type arch='x86_64'>hvm</type></os><devices>
<controller type='scsi' index='0' model='lsisas1068'/><serial type='file'><source path='/var/log/libvirt/old.txt'/></serial>
<disk type='file' device='disk'><driver type='qcow2'/><source file='/mnt/nas/kvm/root.qcow2'/><target dev='sda' bus='scsi'/></disk>
<disk type='file' device='disk'><driver type='raw'/><source file='/mnt/nas/kvm/data.img'/><target dev='sdb' bus='scsi'/>
<address type='drive' controller='0' target='1'/></disk></devices></domain>
END
    virsh create /tmp/old.xml; virsh dumpxml box >/mnt/nas/kvm/box.xml
    until grep -qs boots=1 /var/log/libvirt/old.txt; do sleep 1; done
    virsh destroy box; chown 64055:64055 /mnt/nas/kvm/*; chmod 600 /mnt/nas/kvm/*; umount /mnt/nas"#;

/// The old system's folder on the export.
struct Old<'a>(&'a Stock, &'a Ganesha);

impl Old<'_> {
    fn sh(&self, script: &str) -> Result<String> {
        self.0.here(&format!("sector=$PWD/sector; cd '{}'\n{script}", self.1.files()))
    }

    /// Writes a VM as ESXi does, with a sparse disk of this many MiB that boots `sector.s`.
    fn vmware(&self, name: &str, mib: u64) -> Result<()> {
        self.sh(&format!(
            r#"mkdir -p vmware/{name}; cd vmware/{name}; cp $sector {name}-flat.vmdk; truncate -s {mib}M {name}-flat.vmdk
            printf 'parentCID=ffffffff\ncreateType="vmfs"\nRW {} VMFS "{name}-flat.vmdk"\n' >{name}.vmdk
            printf '%s = "%s"\n' config.version 8 displayName {name} memSize 32 scsi0.present TRUE scsi0.virtualDev pvscsi \
              scsi0:0.present TRUE scsi0:0.fileName {name}.vmdk ethernet0.present TRUE ethernet0.virtualDev vmxnet3 \
              ethernet0.networkName It ethernet0.generatedAddress {MAC} >{name}.vmx
            chmod 600 *"#,
            mib << 11
        ))
        .map(drop)
    }

    /// Returns the digest, owner, mode and number of names of each small file.
    fn state(&self, folder: &str) -> Result<String> {
        self.sh(&format!("find {folder} -type f -size -2048M -printf '%p %u:%g %m %n ' -exec md5sum {{}} ';' | sort"))
    }

    fn is_as(&self, folder: &str, before: &str) -> Result<()> {
        until("the old files are as they were", TIMEOUT, || {
            let now = self.state(folder)?;
            ensure!(now == before, "{now}");
            Ok(Some(()))
        })
    }
}

fn with_old_system(stock: &Stock, attempt: impl FnOnce(&Old) -> Result<(bool, String)>) -> Result<Seen> {
    with_pool(stock, |server| {
        let old = Old(stock, server);
        stock.ask("storage-pool set nas --size 99T")?;
        let seen = attempt(&old);
        old.sh("rm -rf vmware kvm")?;
        seen
    })
}

fn vm_until(stock: &Stock, what: &str, holds: impl Fn(&Value) -> bool) -> Result<Value> {
    until(what, 2 * TIMEOUT, || {
        let vm = stock.ask("vm show box")?;
        ensure!(holds(&vm), "{} {} {} {}", vm["status"], vm["reason"], vm["health"], vm["migration"]);
        Ok(Some(vm))
    })
}

fn is_copied(vm: &Value) -> bool {
    vm["status"] == "running" && vm["migration"].is_null() && !vm["health"].to_string().contains("old files")
}

/// Returns the time from the command to the guest's first words, and deletes the VM.
fn time_to_boot(stock: &Stock, command: &str) -> Result<Duration> {
    let began = Instant::now();
    stock.ask(&format!("{command} --wait"))?;
    stock.says("box", "READY boots=1")?;
    let took = began.elapsed();
    stock.ask("vm delete box --wait")?;
    until("its volumes are gone", TIMEOUT, || Ok((stock.ask("volume list")?["volumes"][0].is_null()).then_some(())))?;
    Ok(took)
}

pub fn at_once(stock: &Stock) -> Result<Seen> {
    with_old_system(stock, |old| {
        old.vmware("small", 1 << 10)?;
        old.vmware("large", 2 << 20)?;
        let import = |name| format!("vm import nas:vmware/{name}/{name}.vmx --name box");
        let commands = [format!("vm create box {SECTOR} --storage-pool nas"), import("small"), import("large")];
        let mut best = [Duration::MAX; 3];
        for turn in (0..commands.len()).cycle().take(2 * commands.len()) {
            best[turn] = best[turn].min(time_to_boot(stock, &commands[turn])?);
        }
        let [created, small, large] = best;

        stock.ask(&format!("{} --wait", import("large")))?;
        let vm = vm_until(stock, "its copy runs", |vm| vm["migration"].is_object())?;
        ensure!(vm["hardware"] == "vmware" && vm["nics"][0]["mac"] == MAC, "{vm}");
        ensure!(stock.ask("alert list")?.to_string().contains("old files"), "no alert tells");
        old.sh("echo other | dd of=vmware/large/large-flat.vmdk bs=1M seek=9 conv=notrunc status=none")?;
        let is_told = |it: &Value| it.to_string().contains("imported from has changed");
        let vm = vm_until(stock, "it is paused", |vm| vm["status"] == "interrupted" && vm["migration"].is_null())?;
        ensure!(is_told(&stock.ask("alert list")?) && !is_copied(&vm), "{vm}");
        let host = if vm["node"] == "rack1" { 1 } else { 2 };
        ensure!(stock.on(host, "virsh list --state-paused --name")?.contains("trefoil"), "its guest runs on");

        let (ratio, growth) = (small.div_duration_f64(created), large.div_duration_f64(small));
        let seen = format!(
            "{ratio:.2} ({small:.1?} and {created:.1?}); with 2 TiB {growth:.2}; a changed source paused the guest"
        );
        Ok((ratio <= 2.0 && growth <= 1.2, seen))
    })
}

pub fn from_libvirt(stock: &Stock) -> Result<Seen> {
    with_old_system(stock, |old| {
        old.sh("mkdir kvm; qemu-img convert -O qcow2 $sector kvm/root.qcow2; head -c 1M /dev/urandom >kvm/data.img; truncate -s 16M kvm/data.img")?;
        stock.on(1, &format!("export={}{PLAIN_LIBVIRT}", old.1.export().display()))?;
        old.sh("ln -s /etc/shadow kvm/link.xml")?;
        let (before, import) = (old.state("kvm")?, "vm import nas:kvm/box.xml --network it");
        for (line, cause) in [(import, "state that it is off"), ("vm import nas:kvm/link.xml", "is a link")] {
            let refusal = stock.ask(line).err().map(|it| format!("{it:#}")).unwrap_or_default();
            ensure!(refusal.contains(cause), "{line}: {refusal}");
        }
        stock.ask(&format!("{import} --source-is-off --wait"))?;
        // It has counted its second boot, but the log of that stays on the host that it leaves.
        let mut guest = Guest { stock, in_memory: 0, on_disk: 2 };
        let vm = vm_until(stock, "it is copied", is_copied)?;
        ensure!(vm["hardware"] == "vmware-sas" && vm["storage_pool"] == "nas", "{vm}");
        guest.survives("vm show box")?;
        stock.ask("vm stop box --grace 0 --wait")?;
        old.is_as("kvm", &before)?;
        let copy = format!("trefoil-*/*-{}.qcow2", vm["disks"][1]["volume_id"].as_str().unwrap_or_default());
        let used = old.sh(&format!("qemu-img compare -q -U {copy} kvm/data.img; du -m {copy} | cut -f1"))?;
        ensure!(used.trim().parse::<u64>()? < 8, "the copy of 1 MiB takes {used} MiB");
        old.sh("rm -r kvm")?;
        stock.ask("vm start box --wait")?;
        guest.has_booted()?;
        Ok((true, "equal bytes, still thin; the old files as they were; it boots without them".into()))
    })
}

pub fn kills(stock: &Stock) -> Result<Seen> {
    with_old_system(stock, |old| {
        old.vmware("box", 32)?;
        let before = old.state("vmware")?;
        stock.ask("vm import nas:vmware/box/box.vmx --stopped --wait")?;
        stock.each("box", "vm move-disk box --cancel; vm start box --wait")?;
        let mut guest = Guest { stock, in_memory: 0, on_disk: 0 };
        guest.has_booted()?;
        let kills = std::env::var("TIMES").ok().and_then(|it| it.parse().ok()).unwrap_or(KILLS);
        for kill in 0..kills {
            guest.survives("vm move-disk box nas --rate 1MiB --no-wait")?;
            let is_copying = |vm: &Value| vm["progress"]["percent"].as_u64() > Some(0);
            let source = if vm_until(stock, "its copy runs", is_copying)?["node"] == "rack1" { 1 } else { 2 };
            let (end, qemu) =
                (|unit| format!("systemctl kill --kill-whom=main -s KILL {unit}"), "pkill -9 qemu-system");
            let reboots = match kill % 5 {
                _ if kill + 1 == kills => lose(stock, source).map(|_| true),
                0 => stock.on(source, &end("trefoil-agent")).map(|_| false),
                1 => stock.on(3 - source, &end("trefoil-agent")).map(|_| false),
                2 => stock.on(source, &end("libvirtd")).map(|_| false),
                3 => stock.on(3 - source, qemu).map(|_| false),
                _ => stock.on(source, qemu).map(|_| true),
            }?;
            if reboots {
                guest.has_booted()?;
            }
            // A copy that has outlasted the kill would take minutes.
            drop(stock.ask("vm move-disk box --cancel"));
            vm_until(stock, "it runs", |vm| vm["status"] == "running" && vm["migration"].is_null())?;
        }
        guest.survives("backup create box --wait; vm move-disk box local --wait")?;
        old.is_as("vmware", &before)?;
        old.sh("rm -r vmware")?;
        stock.each("box", "vm stop box --grace 0 --wait; vm start box --wait")?;
        guest.has_booted()?;
        Ok((true, format!("{kills} kills: no write was lost, and the old files are as they were")))
    })
}
