//! Tests whether KVM works on this host, to choose the kind of hypervisor.
//!
//! The device node proves little: KVM can be present and fail, or run each instruction a thousand times too slowly. So a small VM
//! runs a test boot sector that writes `A` to its serial port, counts, and writes `B`. KVM is used if `B` arrives in time. CPUs
//! that cannot virtualize real mode (before 2010) fail this test, and are used without KVM.

use std::{
    fs::{self, File},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use model::HypervisorKind;
use serde::{Deserialize, Serialize};
use virt::{connect::Connect, sys::VIR_DOMAIN_START_AUTODESTROY};

use super::super::{
    HypervisorError, Result,
    domain_xml::{name_prefix, probe_xml, uuid_of},
    guest_dir::write_whole,
};
use super::connection::Connection;
use crate::clock::boot_id;

/// Timeout for the trial. Software emulation takes about a second on a busy host, and slower KVM is not worth using. A broken KVM
/// had not finished after 14 s.
const PATIENCE: Duration = Duration::from_secs(4);

/// Interval at which the serial port's output is read.
const GLANCE: Duration = Duration::from_millis(20);

/// File for the result, beside the guests' folders.
const FOUND: &str = "hypervisor.json";

/// Iterations of a two-instruction loop. They take a twentieth of a second on hardware, and minutes if each instruction traps.
const TURNS: u32 = 1 << 26;

/// Tries KVM without an agent, with files in `dir`. `Ok(Err(why))` when the guest makes no progress.
///
/// # Errors
/// When libvirtd could not be asked.
pub fn try_kvm(uri: &str, dir: &Path) -> Result<std::result::Result<(), String>> {
    try_kind(&Connection::new(uri)?, &dir.to_string_lossy(), dir, HypervisorKind::Kvm)
}

/// Tests whether a guest of this kind makes progress here. Returns `Ok(Err(why))` if it does not.
///
/// # Errors
/// When libvirtd could not be asked, which says nothing about the kind.
pub(super) fn try_kind(
    connection: &Connection,
    cluster: &str,
    dir: &Path,
    kind: HypervisorKind,
) -> Result<std::result::Result<(), String>> {
    let connect = connection.get()?;
    let dir = dir.join("probe");
    fs::create_dir_all(&dir).map_err(|e| HypervisorError::Transient(format!("cannot make {}: {e}", dir.display())))?;
    let (disk, output) = (dir.join("disk.raw"), dir.join("output"));
    write_whole(&disk, &boot_sector())?;
    lengthen(&disk)?;
    write_whole(&output, b"")?;
    let name = format!("{}probe", name_prefix(cluster));
    remove_leftover(&connect, &name);
    let xml = probe_xml(&name, &uuid_of("probe", cluster, "probe"), kind, &disk, &output);
    let verdict = match connect.create_domain_xml(&xml, VIR_DOMAIN_START_AUTODESTROY) {
        Err(e) => match connection.explain(&connect, "trying the hypervisor", e) {
            HypervisorError::Unreachable(why) => return Err(HypervisorError::Unreachable(why)),
            other => Err(other.to_string()),
        },
        Ok(domain) => {
            let verdict = watch(&output, || domain.is_active());
            if let Err(e) = domain.destroy() {
                tracing::debug!(error = e.message(), "the trial guest was gone before it was destroyed");
            }
            verdict
        }
    };
    if verdict.is_err() && !connect.is_alive().unwrap_or(false) {
        return Err(HypervisorError::Unreachable("libvirtd was lost while the hypervisor was tried".into()));
    }
    let _ = fs::remove_dir_all(&dir);
    Ok(verdict)
}

/// The result of the trial, and the host boot for which it is valid.
#[derive(Serialize, Deserialize)]
struct Found {
    boot: String,
    kind: HypervisorKind,
}

pub(super) fn remembered(dir: &Path) -> Option<HypervisorKind> {
    let found: Found = serde_json::from_slice(&fs::read(dir.join(FOUND)).ok()?).ok()?;
    (found.boot == boot_id()).then_some(found.kind)
}

/// Caches the detected kind of hypervisor for the current boot.
///
/// # Errors
/// When it cannot be written.
pub(super) fn remember(dir: &Path, kind: HypervisorKind) -> Result<()> {
    let found = serde_json::to_vec(&Found { boot: boot_id(), kind });
    write_whole(&dir.join(FOUND), &found.map_err(|e| HypervisorError::Permanent(e.to_string()))?)
}

fn watch(
    output: &Path,
    active: impl Fn() -> std::result::Result<bool, virt::error::Error>,
) -> std::result::Result<(), String> {
    let start = Instant::now();
    let mut written;
    loop {
        written = fs::read(output).unwrap_or_default();
        if written.contains(&b'B') {
            return Ok(());
        }
        if !active().unwrap_or(false) {
            return Err("the guest ended by itself".into());
        }
        if start.elapsed() > PATIENCE {
            break;
        }
        thread::sleep(GLANCE);
    }
    let reached = if written.contains(&b'A') { "started but did not finish" } else { "was not reached" };
    Err(format!("the boot sector {reached} within {} s", PATIENCE.as_secs()))
}

/// Ends a trial that an earlier agent left behind when it was killed.
fn remove_leftover(connect: &Connect, name: &str) {
    if let Ok(domain) = connect.lookup_domain_by_name(name)
        && let Err(e) = domain.destroy()
    {
        tracing::debug!(error = e.message(), "the leftover of an earlier trial is not running");
    }
}

/// Extends the disk with a hole, because the BIOS does not boot from a virtio disk smaller than one cylinder.
fn lengthen(disk: &Path) -> Result<()> {
    const DISK_BYTES: u64 = 16 << 20;
    let lengthened = File::options().write(true).open(disk).and_then(|file| file.set_len(DISK_BYTES));
    lengthened.map_err(|e| HypervisorError::Transient(format!("cannot lengthen {}: {e}", disk.display())))
}

/// 16-bit code for a PC's BIOS, which loads it to 0x7c00 and jumps there.
fn boot_sector() -> [u8; 512] {
    let mut sector = [0; 512];
    let mut code: Vec<u8> = vec![
        0xfa, //             cli
        0xba, 0xf8, 0x03, // mov dx, 0x3f8     the first serial port
        0xb0, b'A', //       mov al, 'A'
        0xee, //             out dx, al
        0x66, 0xb9, //       mov ecx, TURNS
    ];
    code.extend(TURNS.to_le_bytes());
    code.extend([
        0x66, 0x49, // turn: dec ecx
        0x75, 0xfc, //       jnz turn
        0xb0, b'B', //       mov al, 'B'
        0xee, //             out dx, al
        0xf4, //       rest: hlt
        0xeb, 0xfd, //       jmp rest
    ]);
    sector[..code.len()].copy_from_slice(&code);
    sector[510..].copy_from_slice(&[0x55, 0xaa]);
    sector
}
