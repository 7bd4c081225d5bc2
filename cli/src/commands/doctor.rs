//! `trefoil doctor`: checks this machine against the manual, before or after it joins a cloud. It needs no controller.

use std::{
    fs::{self, File},
    io::{self, Write},
    net::{TcpStream, ToSocketAddrs},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use api::error::ApiError;
use clap::Args;
use nix::{sys::statvfs::statvfs, unistd::Uid};
use serde::Serialize;

use crate::{
    output::{self, Format, Rows},
    quantity::size_text,
};

/// Programs that a host needs, each with its Debian package.
const PROGRAMS: [(&str, &str); 5] = [
    ("qemu-system-x86_64", "qemu-system-x86"),
    ("qemu-img", "qemu-utils"),
    ("dnsmasq", "dnsmasq-base"),
    ("nft", "nftables"),
    ("ip", "iproute2"),
];
/// Settings that the manual prescribes for `qemu.conf`, as name and value.
const SETTINGS: [(&str, &str); 6] = [
    ("stdio_handler", "\"file\""),
    ("security_driver", "\"none\""),
    ("user", "\"root\""),
    ("group", "\"root\""),
    ("dynamic_ownership", "0"),
    ("remember_owner", "0"),
];
/// Longest acceptable disk sync. It is a third of the shortest election timeout, because an election waits for two syncs in a row.
const SLOWEST_SYNC: Duration = Duration::from_millis(50);
const LEAST_FREE_BYTES: u64 = 2 << 30;
/// Ports that the manual lists for a controller, as protocol and number.
const CONTROLLER_PORTS: [(&str, u16); 3] = [("tcp", 7470), ("udp", 7470), ("tcp", 7443)];
const HOST_PORTS: [(&str, u16); 2] = [("tcp", 7480), ("udp", 4789)];

#[derive(Debug, Args)]
pub struct DoctorArgs {
    /// Check only what a controller needs
    #[arg(long, conflicts_with = "agent")]
    controller: bool,
    /// Check only what a host needs
    #[arg(long)]
    agent: bool,
    /// Data directory; if it does not exist yet, its nearest existing parent is checked
    #[arg(long, value_name = "DIR", default_value = "/var/lib/trefoil")]
    data: PathBuf,
    /// A controller or a host that this machine must reach by TCP; may be given several times
    #[arg(long, value_name = "HOST:PORT")]
    peer: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Check {
    name: &'static str,
    /// `good`, `bad` or `not-checked`.
    result: &'static str,
    found: String,
    /// Empty unless the result is bad.
    remedy: String,
}

/// Result of a check: what it found, and a remedy if the finding is bad. An error means that the check could not run.
type Finding = io::Result<(String, Option<String>)>;

fn good(found: impl Into<String>) -> Finding {
    Ok((found.into(), None))
}

fn bad(found: impl Into<String>, remedy: impl Into<String>) -> Finding {
    Ok((found.into(), Some(remedy.into())))
}

/// # Errors
/// `failed` when a check is bad, after all were printed.
pub fn run(args: &DoctorArgs, format: Format) -> Result<(), ApiError> {
    let data = args.data.ancestors().find(|path| path.is_dir()).unwrap_or(Path::new("."));
    let mut findings = vec![("clock", clock()), ("free-disk", free_disk(data))];
    if !args.agent {
        findings.push(("disk-sync", disk_sync(data)));
        findings.push(("controller-ports", ports(&CONTROLLER_PORTS)));
    }
    if !args.controller {
        findings.extend(of_host(Path::new("/")));
        findings.push(("kernel", kernel()));
        findings.push(("host-ports", ports(&HOST_PORTS)));
        #[cfg(feature = "libvirt")]
        findings.push(("kvm-guest", kvm_guest(data)));
    }
    findings.extend(args.peer.iter().map(|address| ("peer", peer(address))));
    let check = |(name, finding): (_, Finding)| match finding {
        Ok((found, None)) => Check { name, result: "good", found, remedy: String::new() },
        Ok((found, Some(remedy))) => Check { name, result: "bad", found, remedy },
        Err(error) => Check { name, result: "not-checked", found: error.to_string(), remedy: String::new() },
    };
    let checks: Vec<Check> = findings.into_iter().map(check).collect();
    let row = |it: &Check| vec![it.name.into(), it.result.into(), format!("{}\n{}", it.found, it.remedy).trim().into()];
    output::print(format, &checks, || {
        Rows::new(&["CHECK", "RESULT", "FOUND, AND WHAT TO DO"], checks.iter().map(row)).render(None)
    })?;
    let bad: Vec<_> = checks.iter().filter(|check| check.result == "bad").map(|check| check.name).collect();
    if bad.is_empty() {
        Ok(())
    } else {
        Err(ApiError::new("failed", format!("these checks are bad: {}", bad.join(", "))))
    }
}

/// Checks the files of a host whose file system begins at `root`.
fn of_host(root: &Path) -> [(&'static str, Finding); 6] {
    let opens = |tried: io::Result<()>, what: &str, remedy| match tried {
        Ok(()) => good(format!("{what} opens")),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(error),
        Err(error) => bad(format!("{what}: {error}"), remedy),
    };
    let kvm = File::open(root.join("dev/kvm")).map(drop);
    let connect = |name| UnixStream::connect(root.join("run/libvirt").join(name)).map(drop);
    let libvirt = connect("virtqemud-sock").or_else(|_| connect("libvirt-sock"));
    [
        ("programs", programs(root)),
        ("kvm", opens(kvm, "/dev/kvm", "switch virtualisation on in the firmware; guests are emulated until then")),
        ("libvirt", opens(libvirt, "libvirt's socket", "systemctl enable --now libvirtd")),
        ("libvirt-settings", libvirt_settings(root)),
        ("libvirt-guests", libvirt_guests(root)),
        ("firewall", firewall(root)),
    ]
}

fn programs(root: &Path) -> Finding {
    // The folders in which systemd's units find programs.
    let folders = ["usr/local/sbin", "usr/local/bin", "usr/sbin", "usr/bin", "sbin", "bin"];
    let is_there = |name: &str| folders.iter().any(|folder| root.join(folder).join(name).exists());
    let (names, packages): (Vec<_>, Vec<_>) = PROGRAMS.into_iter().filter(|(name, _)| !is_there(name)).unzip();
    if names.is_empty() {
        return good("all are installed");
    }
    bad(
        format!("missing: {}", names.join(", ")),
        format!("apt-get install --no-install-recommends {}", packages.join(" ")),
    )
}

fn libvirt_settings(root: &Path) -> Finding {
    let text = fs::read_to_string(root.join("etc/libvirt/qemu.conf"))?;
    let pairs = || text.lines().filter_map(|line| line.split('#').next()?.split_once('='));
    // A setting may appear more than once. Each of its lines must then have the expected value.
    let is_set = |(name, value): &(&str, &str)| {
        let mut set = pairs().filter(|(key, _)| key.trim() == *name).peekable();
        set.peek().is_some() && set.all(|(_, found)| found.trim() == *value)
    };
    let wrong: Vec<_> =
        SETTINGS.iter().filter(|pair| !is_set(pair)).map(|(name, value)| format!("{name} = {value}")).collect();
    if wrong.is_empty() {
        return good("qemu.conf has the tested settings");
    }
    bad(
        "qemu.conf differs from the tested settings",
        format!("set in /etc/libvirt/qemu.conf, and restart libvirtd:\n{}", wrong.join("\n")),
    )
}

fn libvirt_guests(root: &Path) -> Finding {
    match fs::read_link(root.join("etc/systemd/system/libvirt-guests.service")) {
        Ok(target) if target == Path::new("/dev/null") => good("the unit is masked"),
        _ => bad("the unit may start and stop guests without the agent", "systemctl mask --now libvirt-guests"),
    }
}

fn firewall(root: &Path) -> Finding {
    let is_loaded = root.join("etc/systemd/system/sysinit.target.wants/nftables.service").is_symlink();
    if is_loaded
        && fs::read_to_string(root.join("etc/nftables.conf"))?.lines().any(|line| line.trim() == "flush ruleset")
    {
        let remedy = "replace that line by 'table inet filter' and 'flush table inet filter'";
        return bad("'flush ruleset' in /etc/nftables.conf removes the agent's rules", remedy);
    }
    good("nftables.service leaves the agent's rules alone")
}

/// Checks the kernel features that networks need, by trying each in a temporary network namespace.
fn kernel() -> Finding {
    if !Uid::effective().is_root() {
        return Err(io::Error::other("it needs root"));
    }
    for (module, command) in [
        ("bridge", "ip link add try type bridge"),
        ("veth", "ip link add try type veth"),
        ("vxlan", "ip link add try type vxlan id 1 dstport 4789"),
        ("tun", "ip tuntap add try mode tap"),
        ("nf_tables", "nft table bridge t { chain c { type filter hook forward priority 0; }; }"),
        ("nft_masq", "nft table inet t { chain c { type nat hook postrouting priority 0; masquerade; }; }"),
    ] {
        let tried = Command::new("unshare").arg("--net").args(command.split(' ')).output()?;
        let said = String::from_utf8_lossy(&tried.stderr).lines().next().unwrap_or_default().to_owned();
        if said.starts_with("unshare:") {
            return Err(io::Error::other(said));
        }
        if !tried.status.success() {
            return bad(format!("{module}: {said}"), format!("modprobe {module}"));
        }
    }
    good("bridges, tunnels, taps, rules and NAT work")
}

/// Boots the test guest that the agent uses to choose between KVM and emulation.
#[cfg(feature = "libvirt")]
fn kvm_guest(data: &Path) -> Finding {
    let folder = tempfile::tempdir_in(fs::canonicalize(data)?)?;
    match nodeagent::hypervisor::libvirt::probe::try_kvm("qemu:///system", folder.path()).map_err(io::Error::other)? {
        Ok(()) => good("a guest runs under KVM"),
        Err(why) => {
            bad(why, "switch virtualisation on in the firmware or the outer hypervisor; guests are emulated until then")
        }
    }
}

/// Looks for other programs on these ports. A tunnel's socket belongs to the kernel, and has no program.
fn ports(ports: &[(&str, u16)]) -> Finding {
    for (protocol, port) in ports {
        let said =
            Command::new("ss").args(["-Hlnp", &format!("--{protocol}"), &format!("sport = :{port}")]).output()?;
        if !said.status.success() {
            return Err(io::Error::other("ss does not list the sockets"));
        }
        for socket in String::from_utf8_lossy(&said.stdout).lines() {
            match socket.split('"').nth(1) {
                None if !Uid::effective().is_root() => return Err(io::Error::other("it needs root")),
                None | Some("trefoil") => {}
                Some(other) => {
                    return bad(
                        format!("{other} listens on {port}/{protocol}"),
                        "stop it, or give Trefoil another port",
                    );
                }
            }
        }
    }
    let all: Vec<_> = ports.iter().map(|(protocol, port)| format!("{port}/{protocol}")).collect();
    good(format!("no other program listens on {}", all.join(", ")))
}

fn peer(address: &str) -> Finding {
    let reach = |tried: io::Result<TcpStream>, next| {
        tried.or_else(|_| TcpStream::connect_timeout(&next, api::tls::CONNECT_TIMEOUT))
    };
    match address.to_socket_addrs().and_then(|all| all.fold(Err(io::ErrorKind::NotFound.into()), reach)) {
        Ok(_) => good(format!("{address} takes connections")),
        Err(error) => {
            bad(format!("{address}: {error}"), "check the address, the service there, and the firewalls between")
        }
    }
}

fn clock() -> Finding {
    let asked = Command::new("timedatectl").args(["show", "--property=NTPSynchronized", "--value"]).output();
    match asked.as_ref().map(|said| said.stdout.trim_ascii()) {
        Ok(b"yes") => good("it follows a time server"),
        Ok(b"no") => bad("it follows no time server", "apt-get install chrony"),
        _ => Err(io::Error::other("timedatectl does not answer")),
    }
}

fn free_disk(data: &Path) -> Finding {
    let disk = statvfs(data)?;
    let free = disk.blocks_available().saturating_mul(disk.fragment_size());
    let remedy = (free < LEAST_FREE_BYTES).then(|| format!("keep at least {} free", size_text(LEAST_FREE_BYTES)));
    Ok((format!("{} free in {}", size_text(free), data.display()), remedy))
}

fn disk_sync(data: &Path) -> Finding {
    let mut file = tempfile::tempfile_in(data)?;
    let mut times = [Duration::ZERO; 50];
    for time in &mut times {
        let began = Instant::now();
        file.write_all(&[1; 4096]).and_then(|()| file.sync_data())?;
        *time = began.elapsed();
    }
    times.sort_unstable();
    let took = times[times.len() * 9 / 10];
    let remedy = (took > SLOWEST_SYNC).then(|| "use a faster disk, or '--timing noisy' on all controllers".into());
    Ok((format!("nine of ten syncs take at most {took:.1?}"), remedy))
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn a_port_that_is_taken_and_a_peer_that_is_away_are_found() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        assert!(ports(&[("tcp", address.port())]).unwrap().1.is_some());
        assert!(peer(&address.to_string()).unwrap().1.is_none());
        assert!(ports(&[("tcp", 1)]).unwrap().1.is_none());
        assert!(peer("127.0.0.1:1").unwrap().1.is_some());
    }

    #[test]
    fn a_host_by_the_manual_is_good_and_each_fault_is_found_alone() {
        let manual = include_str!("../../../docs/operating.md");
        let settings = manual.split_once("qemu.conf <<'END'\n").unwrap().1.split_once("END\n").unwrap().0;
        let set_up = format!(
            "units=etc/systemd/system; mkdir -p dev bin run/libvirt etc/libvirt $units/sysinit.target.wants
             touch dev/kvm bin/qemu-system-x86_64 bin/qemu-img bin/dnsmasq bin/nft bin/ip; mv socket run/libvirt/libvirt-sock
             ln -s /dev/null $units/libvirt-guests.service; echo 'flush ruleset' >etc/nftables.conf
             echo '#user = \"x\"\n{settings}' >etc/libvirt/qemu.conf"
        );
        for (fault, wanted) in [
            ("true", ""),
            ("rm bin/dnsmasq", "programs"),
            ("rm dev/kvm", "kvm"),
            ("rm run/libvirt/*", "libvirt"),
            ("sed -i s/^remember/#remember/ etc/libvirt/qemu.conf", "libvirt-settings"),
            ("echo dynamic_ownership=1 >>etc/libvirt/qemu.conf", "libvirt-settings"),
            ("rm $units/libvirt-guests.service", "libvirt-guests"),
            ("ln -s unit $units/sysinit.target.wants/nftables.service", "firewall"),
        ] {
            let root = tempfile::tempdir().unwrap();
            let _libvirt = UnixListener::bind(root.path().join("socket")).unwrap();
            let made = Command::new("sh").args(["-ec", &format!("{set_up}\n{fault}")]).current_dir(&root).status();
            assert!(made.unwrap().success());
            let bad = of_host(root.path()).into_iter().filter_map(|(name, finding)| finding.unwrap().1.map(|_| name));
            assert_eq!(bad.collect::<String>(), wanted, "after '{fault}'");
        }
    }
}
