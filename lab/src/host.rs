//! A libvirt host made of namespaces: the contents of its directories, and how it is switched on and off.

use std::{
    fmt::Write as _,
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::Path,
    time::Duration,
};

use anyhow::{Context, Result, bail};
use tokio::{
    net::UnixStream,
    time::{Instant, sleep},
};

use super::{
    accounts::{self, LIBVIRT_USER},
    cloud::{Boot, Cloud, Host},
    init,
    namespaces::Namespaces,
    process::{Daemon, ProcessId, last_words},
    switch,
};

/// Time limit to boot: mounts take milliseconds and libvirtd a second or two; a busy machine is slower.
const BOOT_LIMIT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);

/// Switches a host on: creates its namespaces, connects it to the switch, and starts libvirtd.
///
/// # Errors
/// When one of them fails; the sentence has the last words of its log.
pub async fn boot(cloud: &Cloud, host: &Host) -> Result<Boot> {
    let dir = cloud.dir.join(&host.name);
    prepare(cloud, host, &dir).with_context(|| format!("cannot prepare {}", dir.display()))?;
    let log = cloud.log(&format!("{}-init", host.name));
    let daemon = Daemon { dir: &cloud.dir, log: &log, namespaces: &Namespaces::Here };
    let program = std::env::current_exe()?;
    let (program, dir_text) = (program.display().to_string(), dir.display().to_string());
    let mut command = vec!["unshare", "--net", "--mount", "--uts", "--pid", "--ipc", "--fork", "--kill-child=KILL"];
    command.extend([&*program, "lab", "host-init", &*dir_text]);
    if cloud.kvm {
        command.push("--kvm");
    }
    let (unshare, init) = daemon.start_pair(&command).await?;
    wait(unshare, &log, "the host's mounts", || dir.join(init::READY).exists()).await?;
    switch::plug_host(cloud, &host.name, host.underlay, init).await?;
    let libvirtd = start_libvirtd(cloud, host, init).await?;
    Ok(Boot { unshare, init, libvirtd })
}

/// Starts libvirtd on a host and waits until its socket accepts connections.
///
/// # Errors
/// When it does not answer in time.
pub async fn start_libvirtd(cloud: &Cloud, host: &Host, init: ProcessId) -> Result<ProcessId> {
    let log = cloud.log(&format!("{}-libvirtd", host.name));
    let daemon = Daemon { dir: &cloud.dir, log: &log, namespaces: &Namespaces::Host(init) };
    let libvirtd = daemon.start(&["libvirtd", "--pid-file", "/run/libvirtd.pid"]).await?;
    let socket = cloud.dir.join(&host.name).join("run/libvirt/libvirt-sock");
    let asked = Instant::now();
    while UnixStream::connect(&socket).await.is_err() {
        if !libvirtd.is_alive() || asked.elapsed() > BOOT_LIMIT {
            bail!("libvirtd of {} does not answer; {}: {}", host.name, log.display(), last_words(&log));
        }
        sleep(POLL).await;
    }
    Ok(libvirtd)
}

/// Cuts the power: every process of the host ends at once, and its network with them.
///
/// # Errors
/// When they survive it.
pub async fn power_off(boot: &Boot) -> Result<()> {
    // nsenter stops when its child does. A stopped one reaps nothing, which keeps the host's init from ending.
    if let Some(nsenter) = boot.libvirtd.parent().filter(|_| boot.libvirtd.is_alive()) {
        nsenter.signal(nix::sys::signal::Signal::SIGCONT)?;
    }
    boot.init.end(Duration::ZERO).await?;
    boot.unshare.end(Duration::ZERO).await
}

async fn wait(process: ProcessId, log: &Path, what: &str, done: impl Fn() -> bool) -> Result<()> {
    let asked = Instant::now();
    while !done() {
        if !process.is_alive() || asked.elapsed() > BOOT_LIMIT {
            bail!("no sign of {what}; {}: {}", log.display(), last_words(log));
        }
        sleep(POLL).await;
    }
    Ok(())
}

/// Prepares the directories of a host. Files that would survive a power failure stay; `/run` is empty at each boot.
fn prepare(cloud: &Cloud, host: &Host, dir: &Path) -> io::Result<()> {
    for part in ["run", "dev"] {
        match fs::remove_dir_all(dir.join(part)) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
            _ => {}
        }
    }
    for part in ["run", "dev", "var", "cache", "log", "etc/qemu"] {
        fs::create_dir_all(dir.join(part))?;
    }
    // The DHCP server still reads files below /run after it has dropped its privileges.
    fs::set_permissions(dir.join("run"), Permissions::from_mode(0o755))?;
    let _ = fs::remove_file(dir.join(init::READY));
    let number: u32 = host.name.trim_start_matches('h').parse().unwrap_or_default();
    fs::write(dir.join("etc/libvirtd.conf"), libvirtd_conf(number))?;
    // Guests' users pass through the cloud's directory to their disks, so what is secret in it must be closed by itself.
    for folder in cloud.controllers.iter().map(|controller| cloud.dir.join(&controller.name)) {
        fs::create_dir_all(&folder)?;
        fs::set_permissions(folder, Permissions::from_mode(0o700))?;
    }
    for folder in [&cloud.dir, dir] {
        fs::set_permissions(folder, Permissions::from_mode(0o711))?;
    }
    let user = if accounts::write(&dir.join("etc"))? { LIBVIRT_USER } else { "root" };
    // As on a real host, the file stays: the agent of an earlier version may need what it says.
    if !dir.join("etc/qemu.conf").exists() {
        fs::write(dir.join("etc/qemu.conf"), format!("{QEMU_CONF}user = \"{user}\"\ngroup = \"{user}\"\n"))?;
    }
    fs::write(dir.join("etc/libvirt.conf"), "")?;
    fs::write(dir.join("etc/resolv.conf"), "")?;
    fs::write(dir.join("etc/hosts"), hosts_file(cloud))
}

/// Returns the hosts file: libvirt looks up its own host name, and there is no name server in here.
fn hosts_file(cloud: &Cloud) -> String {
    let mut text = String::from("127.0.0.1 localhost\n");
    for host in &cloud.hosts {
        let _ = writeln!(text, "{} {}", host.underlay, host.name);
    }
    text
}

/// Returns libvirtd's configuration. Each host gets its own uuid, because all hosts share this machine's firmware.
fn libvirtd_conf(number: u32) -> String {
    format!(
        r#"unix_sock_group = "root"
unix_sock_ro_perms = "0700"
unix_sock_rw_perms = "0700"
auth_unix_ro = "none"
auth_unix_rw = "none"
listen_tls = 0
listen_tcp = 0
host_uuid = "7ef011ed-0000-4000-8000-{number:012}"
log_outputs = "2:file:/var/log/libvirt/libvirtd.log"
log_filters = "3:object 3:event 3:util 3:node_device 3:rpc"
"#
    )
}

/// Configures QEMU without a daemon for the consoles' logs, and without this machine's AppArmor and control groups.
const QEMU_CONF: &str = r#"stdio_handler = "file"
security_driver = "none"
cgroup_controllers = [ ]
namespaces = [ ]
"#;
