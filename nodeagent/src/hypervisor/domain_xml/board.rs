//! Writes what a domain has beside its devices: memory, vCPUs, chipset, firmware and clock.

use std::{io, path::PathBuf};

use model::{Capacity, Hardware, HardwareKind, HypervisorKind};

use super::{super::growth, Attributes, Xml, devices::have_boot_order, element, leaf, text};

/// Paths of the UEFI firmware and of the template for a machine's UEFI variables, from the package `ovmf`.
pub const OVMF: (&str, &str) = ("/usr/share/OVMF/OVMF_CODE_4M.fd", "/usr/share/OVMF/OVMF_VARS_4M.fd");
/// The same with Secure Boot on, and Microsoft's keys.
pub const OVMF_SECURE: (&str, &str) = ("/usr/share/OVMF/OVMF_CODE_4M.secboot.fd", "/usr/share/OVMF/OVMF_VARS_4M.ms.fd");

/// QEMU's cache of translated code under software emulation. The default (an eighth of the host's memory is a common
/// result) costs more than a small guest itself; with 32 MiB a 96 MiB guest was seen to need 170 MB instead of 205.
const TRANSLATION_CACHE_MIB: &str = "32";

/// The Hyper-V enlightenments that need KVM. They depend on no feature of the CPU, so they keep no guest from migrating.
const KVM_ENLIGHTENMENTS: [&str; 6] = ["vpindex", "runtime", "synic", "stimer", "tlbflush", "ipi"];
/// Tries for a spinlock before Windows tells the hypervisor. This is the value in QEMU's manual.
const SPINLOCK_RETRIES: &str = "8191";

/// Writes memory and vCPUs, with room to grow. Returns the NUMA cell, which libvirt needs before it adds memory.
pub fn size(w: &mut Xml, size: Capacity) -> io::Result<Option<Capacity>> {
    let most = growth::ceiling(size);
    let cell = (growth::module_bytes(size.memory_bytes, most.memory_bytes) > 0)
        .then_some(Capacity { vcpus: most.vcpus, ..size });
    if cell.is_some() {
        let slots = growth::MEMORY_SLOTS.to_string();
        text(w, "maxMemory", &[("slots", &slots), ("unit", "b")], &most.memory_bytes.to_string())?;
    }
    text(w, "memory", &[("unit", "b")], &size.memory_bytes.to_string())?;
    text(w, "vcpu", &[("placement", "static"), ("current", &size.vcpus.to_string())], &most.vcpus.to_string())?;
    Ok(cell)
}

/// Writes firmware, CPU and clock. A machine with a file of `variables` boots by UEFI.
pub fn machine(
    w: &mut Xml,
    kind: HypervisorKind,
    hardware: &Hardware,
    variables: Option<PathBuf>,
    (size, cell): (Capacity, Option<Capacity>),
) -> io::Result<()> {
    let is_windows = hardware.kind == HardwareKind::Windows;
    element(w, "os", &[], |w| firmware(w, hardware, variables))?;
    element(w, "features", &[], |w| {
        leaf(w, "acpi", &[])?;
        leaf(w, "apic", &[])?;
        if is_windows {
            element(w, "hyperv", &[], |w| enlightenments(w, kind))?;
            // Only code in system management mode may then change the keys of Secure Boot.
            leaf(w, "smm", &[("state", "on")])?;
        }
        if kind == HypervisorKind::Kvm {
            return Ok(());
        }
        element(w, "tcg", &[], |w| text(w, "tb-cache", &[("unit", "MiB")], TRANSLATION_CACHE_MIB))
    })?;
    // Each vCPU would be a socket, and Windows on a desktop uses two sockets at most.
    let cores = (hardware.kind != HardwareKind::Virtio).then(|| growth::ceiling(size).vcpus);
    // QEMU refuses a width that the memory could outgrow, with the windows of PCI devices above it.
    let fits = |bits: &u8| growth::ceiling(size).memory_bytes.checked_ilog2().unwrap_or(0) + 1 < u32::from(*bits);
    cpu(w, kind, hardware, (cores, Some(hardware.address_bits).filter(fits)), cell)?;
    if !is_windows {
        return leaf(w, "clock", &[("offset", "utc")]);
    }
    let zoned = [("offset", "timezone"), ("timezone", &hardware.time_zone)];
    element(w, "clock", if hardware.time_zone.is_empty() { &[("offset", "localtime")] } else { &zoned }, |w| {
        leaf(w, "timer", &[("name", "rtc"), ("tickpolicy", "catchup")])?;
        leaf(w, "timer", &[("name", "hpet"), ("present", "no")])?;
        leaf(w, "timer", &[("name", "hypervclock"), ("present", "yes")])
    })
}

/// A reboot by the guest restarts the same domain. A crash switches the machine off, so that the agent sees and reports it.
pub fn lifecycle(w: &mut Xml) -> io::Result<()> {
    text(w, "on_poweroff", &[], "destroy")?;
    text(w, "on_reboot", &[], "restart")?;
    text(w, "on_crash", &[], "destroy")
}

fn firmware(w: &mut Xml, hardware: &Hardware, variables: Option<PathBuf>) -> io::Result<()> {
    let is_windows = hardware.kind == HardwareKind::Windows;
    let machine = match hardware.machine_type.as_str() {
        "" if is_windows => "q35",
        "" => "pc",
        named => named,
    };
    text(w, "type", &[("arch", "x86_64"), ("machine", machine)], "hvm")?;
    if let Some(variables) = variables {
        let (code, template) = if is_windows { OVMF_SECURE } else { OVMF };
        let with = [("readonly", "yes"), ("type", "pflash"), ("secure", "yes")];
        text(w, "loader", if is_windows { &with } else { &with[..2] }, code)?;
        text(w, "nvram", &[("template", template)], &variables.to_string_lossy())?;
    }
    if have_boot_order(hardware) { Ok(()) } else { leaf(w, "boot", &[("dev", "hd")]) }
}

fn enlightenments(w: &mut Xml, kind: HypervisorKind) -> io::Result<()> {
    leaf(w, "relaxed", &[("state", "on")])?;
    leaf(w, "vapic", &[("state", "on")])?;
    leaf(w, "spinlocks", &[("state", "on"), ("retries", SPINLOCK_RETRIES)])?;
    let mut more = KVM_ENLIGHTENMENTS.iter().filter(|_| kind == HypervisorKind::Kvm);
    more.try_for_each(|name| leaf(w, name, &[("state", "on")]))
}

fn cpu(
    w: &mut Xml,
    kind: HypervisorKind,
    hardware: &Hardware,
    (cores, bits): (Option<u64>, Option<u8>),
    cell: Option<Capacity>,
) -> io::Result<()> {
    let is_kvm = kind == HypervisorKind::Kvm;
    // Distributions no longer start on QEMU's default CPU: they want x86-64-v2 at least.
    let (mode, named): (&Attributes, _) = match hardware.cpu_model.as_str() {
        "" | "host-model" | "host-passthrough" if !is_kvm => (&[("mode", "maximum")], None),
        "" | "host-model" => (&[("mode", "host-model")], None),
        "host-passthrough" => (&[("mode", "host-passthrough")], None),
        // libvirt's own check refuses models that QEMU reports as usable. A migration is checked all the same.
        name => (&[("mode", "custom"), ("match", "exact"), ("check", "none")], Some(name)),
    };
    let bits = bits.filter(|_| is_kvm);
    if named.is_none() && bits.is_none() && cores.is_none() && cell.is_none() {
        return leaf(w, "cpu", mode);
    }
    element(w, "cpu", mode, |w| {
        // On an Intel model Linux changes page tables at each system call, against Meltdown, and emulation is slow at that.
        let with = [("fallback", "forbid"), ("vendor_id", "AuthenticAMD")];
        named.map_or(Ok(()), |name| text(w, "model", if is_kvm { &with[..1] } else { &with }, name))?;
        if let Some(cores) = cores {
            leaf(w, "topology", &[("sockets", "1"), ("cores", &cores.to_string()), ("threads", "1")])?;
        }
        bits.map_or(Ok(()), |bits| leaf(w, "maxphysaddr", &[("mode", "emulate"), ("bits", &bits.to_string())]))?;
        for flag in hardware.cpu_flags.names().filter(|_| is_kvm) {
            leaf(w, "feature", &[("policy", "require"), ("name", flag)])?;
        }
        let Some(cell) = cell else { return Ok(()) };
        let (cpus, memory) = (format!("0-{}", cell.vcpus.saturating_sub(1)), cell.memory_bytes.to_string());
        element(w, "numa", &[], |w| leaf(w, "cell", &[("cpus", &cpus), ("memory", &memory), ("unit", "b")]))
    })
}
