//! Hosts as network namespaces around one switch, and links between them that can be cut in either direction.
//!
//! Nothing of the machine's own network is touched: the switch is a bridge in a namespace of its own, and no packet
//! leaves it.

use std::{
    fs::File,
    io,
    net::UdpSocket,
    process::{Command, Output},
    sync::atomic::{AtomicUsize, Ordering},
};

use anyhow::{Context, bail};
use nix::sched::{CloneFlags, setns};
use tokio::{
    runtime::{self, Runtime},
    sync::oneshot,
};

/// Network of the hosts, inside the namespaces only.
const PREFIX: &str = "10.78.0.";
/// Packet loss of a weakened link. Connections survive it, but become slow and uneven.
const LOSS_PERCENT: u32 = 30;
/// Names of the address sets in each host's nft table.
const SETS: [&str; 3] = ["deaf", "lossy", "streamless"];

pub struct Switch {
    name: String,
    hosts: Vec<Host>,
}

struct Host {
    name: String,
    ip: String,
}

impl Switch {
    /// Returns why this machine cannot make a switch, if it cannot.
    pub fn obstacle() -> Option<String> {
        if !nix::unistd::geteuid().is_root() {
            return Some("network namespaces take root".into());
        }
        for tool in ["ip", "nft"] {
            if Command::new(tool).arg("-V").output().is_err() {
                return Some(format!("the command '{tool}' is not installed"));
            }
        }
        tried(|name| run("ip", &["netns", "exec", name, "nft", "add", "table", "inet", "probe"]))
    }

    /// Makes a switch with `hosts` hosts, numbered from 0.
    ///
    /// # Errors
    /// When the kernel refuses; what was made is removed.
    pub fn new(hosts: usize) -> anyhow::Result<Self> {
        let name = new_name();
        let mut switch = Self { name: name.clone(), hosts: Vec::new() };
        run("ip", &["netns", "add", &name])?;
        run("ip", &["-n", &name, "link", "add", "br0", "type", "bridge", "forward_delay", "0", "stp_state", "0"])?;
        run("ip", &["-n", &name, "link", "set", "br0", "up"])?;
        for number in 0..hosts {
            switch.attach(number).with_context(|| format!("host {number}"))?;
        }
        Ok(switch)
    }

    /// Creates the host with this number, and those before it, if they are missing.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn ensure(&mut self, number: usize) -> anyhow::Result<()> {
        (self.hosts.len()..=number).try_for_each(|number| self.attach(number))
    }

    fn attach(&mut self, number: usize) -> anyhow::Result<()> {
        let host = Host { name: format!("{}h{number}", self.name), ip: format!("{PREFIX}{}", 11 + number) };
        let (name, port) = (host.name.clone(), format!("h{number}"));
        let address = format!("{}/24", host.ip);
        run("ip", &["netns", "add", &name])?;
        self.hosts.push(host);
        run("ip", &["-n", &name, "link", "add", "eth0", "type", "veth", "peer", "name", &port, "netns", &self.name])?;
        run("ip", &["-n", &self.name, "link", "set", &port, "master", "br0", "up"])?;
        run("ip", &["-n", &name, "addr", "add", &address, "dev", "eth0"])?;
        run("ip", &["-n", &name, "link", "set", "eth0", "up"])?;
        run("ip", &["-n", &name, "link", "set", "lo", "up"])?;
        nft(&name, &table())
    }

    /// The address of a host, reachable from the other hosts only.
    pub fn ip(&self, host: usize) -> &str {
        &self.hosts[host].ip
    }

    /// A command that runs on a host; its process id is the command's own.
    pub fn command(&self, host: usize, program: &std::path::Path) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.hosts[host].name]).arg(program);
        command
    }

    /// Returns the one-way link from host `from` to host `to`.
    pub fn link(&self, from: usize, to: usize) -> Link {
        Link { namespace: self.hosts[to].name.clone(), source: self.hosts[from].ip.clone() }
    }

    /// Cuts all links between the hosts in `these` and the hosts in `those`. Each host is cut atomically. `these` go first, so that
    /// they never receive the other side's reaction to the cut.
    ///
    /// # Errors
    /// When a rule cannot be changed.
    pub fn part(&self, these: &[usize], those: &[usize]) -> anyhow::Result<()> {
        let deaf = |host: &usize, to: &[usize]| {
            let sources: Vec<&str> = to.iter().map(|from| self.ip(*from)).collect();
            nft(&self.hosts[*host].name, &format!("add element inet jepsen deaf {{ {} }}", sources.join(", ")))
        };
        these.iter().try_for_each(|host| deaf(host, those))?;
        those.iter().try_for_each(|host| deaf(host, these))
    }

    /// Packets that all cuts and losses together have dropped since the switch was made.
    ///
    /// # Errors
    /// When the rules cannot be read.
    pub fn dropped(&self) -> anyhow::Result<u64> {
        let mut packets = 0;
        for host in &self.hosts {
            let output = output("ip", &["netns", "exec", &host.name, "nft", "list", "table", "inet", "jepsen"])?;
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            for after in text.split("counter packets ").skip(1) {
                packets += after.split(' ').next().and_then(|n| n.parse::<u64>().ok()).unwrap_or(0);
            }
        }
        Ok(packets)
    }

    /// Mends every link.
    ///
    /// # Errors
    /// When the rules cannot be removed.
    pub fn heal(&self) -> anyhow::Result<()> {
        self.hosts
            .iter()
            .try_for_each(|host| nft(&host.name, &SETS.map(|set| format!("flush set inet jepsen {set}\n")).concat()))
    }

    /// Redirects datagrams that reach a host's UDP `port` over the switch to port `to`. Their sender sees the answers come from
    /// `port`.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn turn_port(&self, host: usize, port: u16, to: u16) -> anyhow::Result<()> {
        nft(&self.hosts[host].name, &turned(port, to))
    }

    /// Returns why ports cannot be redirected on this machine, if they cannot.
    pub fn turn_obstacle() -> Option<String> {
        Self::obstacle().or_else(|| tried(|name| nft(name, &turned(1, 2))))
    }

    /// Opens a non-blocking UDP socket on a host, for use by this process. Port 0 picks any free port.
    ///
    /// # Errors
    /// When the host or the port is not to be had.
    pub fn socket(&self, host: usize, port: u16) -> anyhow::Result<UdpSocket> {
        let Host { name, ip } = &self.hosts[host];
        let (path, address) = (format!("/var/run/netns/{name}"), (ip.clone(), port));
        // Use a short-lived thread to enter the namespace. A socket stays in the namespace in which it was created.
        let made = std::thread::spawn(move || -> anyhow::Result<UdpSocket> {
            setns(File::open(path)?, CloneFlags::CLONE_NEWNET)?;
            let socket = UdpSocket::bind((address.0.as_str(), address.1))?;
            socket.set_nonblocking(true)?;
            Ok(socket)
        });
        made.join().map_err(|_| anyhow::anyhow!("the thread panicked"))?.with_context(|| format!("host {host}"))
    }

    /// Returns the namespace of a host, for [`inside`].
    pub fn namespace(&self, host: usize) -> String {
        self.hosts[host].name.clone()
    }

    /// Limits a host's outgoing and incoming traffic to `mbit` Mbit/s each.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn limit(&self, host: usize, mbit: u32) -> anyhow::Result<()> {
        [(&self.hosts[host].name, "eth0".into()), (&self.name, format!("h{host}"))].iter().try_for_each(
            |(name, end)| {
                let line = format!("-n {name} qdisc add dev {end} root tbf rate {mbit}mbit burst 128k latency 20ms");
                run("tc", &line.split(' ').collect::<Vec<_>>())
            },
        )
    }

    /// Delays all that a host sends, until the result is dropped.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn delay(&self, host: usize, by: std::time::Duration) -> anyhow::Result<super::Delay> {
        super::Delay::begin(&self.name, &format!("h{host}"), by)
    }

    /// Gives a host its second address in place of its first, or the first again, and returns the new one.
    pub(super) fn readdress(&mut self, host: usize) -> anyhow::Result<&str> {
        let Host { name, ip: own } = &mut self.hosts[host];
        let [first, second] = [11, 111].map(|base| format!("{PREFIX}{}", base + host));
        ip(name, &format!("addr del {own}/24 dev eth0"))?;
        *own = if *own == first { second } else { first };
        ip(name, &format!("addr add {own}/24 dev eth0"))?;
        Ok(own)
    }

    /// Gives the switch itself an address. Returns that, and a command that runs there.
    pub(super) fn serve(&self, program: &str) -> anyhow::Result<(String, Command)> {
        ip(&self.name, &format!("addr add {PREFIX}1/24 dev br0"))?;
        // A bridge without an address of its own takes that of a port, and ports come and go.
        ip(&self.name, "link set br0 address 02:00:00:00:00:01")?;
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.name, program]);
        Ok((format!("{PREFIX}1"), command))
    }
}

/// A one-way link between two hosts. It may safely outlive the switch; there is then nothing to change.
#[derive(Clone)]
pub struct Link {
    namespace: String,
    source: String,
}

impl Link {
    /// Cuts the link: all packets are dropped.
    ///
    /// # Errors
    /// When the rule cannot be changed.
    pub fn cut(&self) -> anyhow::Result<()> {
        nft(&self.namespace, &format!("add element inet jepsen deaf {{ {} }}", self.source))
    }

    /// Cuts all connections; datagrams still pass.
    ///
    /// # Errors
    /// When the rule cannot be changed.
    pub fn cut_streams(&self) -> anyhow::Result<()> {
        nft(&self.namespace, &format!("add element inet jepsen streamless {{ {} }}", self.source))
    }

    /// Makes the link lose a part of the packets.
    ///
    /// # Errors
    /// When the rule cannot be changed.
    pub fn weaken(&self) -> anyhow::Result<()> {
        nft(&self.namespace, &format!("add element inet jepsen lossy {{ {} }}", self.source))
    }

    /// Mends a link that was cut or weakened. It can be repeated without harm.
    ///
    /// # Errors
    /// When the rule cannot be changed.
    pub fn mend(&self) -> anyhow::Result<()> {
        // Add each element before deleting it, so that deleting a missing element is no error. Both happen in one transaction.
        let source = &self.source;
        let change = |verb: &str, set: &str| format!("{verb} element inet jepsen {set} {{ {source} }}\n");
        let mended = SETS.map(|set| change("add", set) + &change("delete", set));
        nft(&self.namespace, &mended.concat())
    }
}

/// Runs `work` in a host's network namespace, so that every socket that it opens is on that host.
///
/// # Errors
/// When the host is gone.
pub async fn inside<T: Send + 'static>(
    namespace: &str,
    work: impl Future<Output = T> + Send + 'static,
) -> anyhow::Result<T> {
    let (path, (done, came)) = (format!("/var/run/netns/{namespace}"), oneshot::channel());
    // Use a dedicated thread to enter the namespace. Threads that it starts inherit the namespace.
    std::thread::spawn(move || {
        let entered = || -> anyhow::Result<Runtime> {
            setns(File::open(path)?, CloneFlags::CLONE_NEWNET)?;
            Ok(runtime::Builder::new_current_thread().enable_all().build()?)
        };
        // A caller that has stopped waiting needs no answer.
        let _ = done.send(entered().map(|runtime| runtime.block_on(work)));
    });
    came.await.context("the thread panicked")?
}

/// Returns the rules that redirect a port in both directions, before connection tracking sees a packet.
fn turned(port: u16, to: u16) -> String {
    format!(
        "table inet turned {{
           chain coming {{
             type filter hook prerouting priority -300
             iifname \"eth0\" udp dport {port} udp dport set {to}
           }}
           chain going {{
             type filter hook output priority -300
             oifname \"eth0\" udp sport {to} udp sport set {port}
           }}
         }}"
    )
}

/// Returns the rules of a host. Their counters are the evidence that packets met them.
fn table() -> String {
    format!(
        "table inet jepsen {{
           set deaf {{ type ipv4_addr; }}
           set lossy {{ type ipv4_addr; }}
           set streamless {{ type ipv4_addr; }}
           chain input {{
             type filter hook input priority 0; policy accept;
             ip saddr @deaf counter drop
             ip saddr @streamless meta l4proto tcp counter drop
             ip saddr @lossy numgen random mod 100 < {LOSS_PERCENT} counter drop
           }}
         }}"
    )
}

/// Runs `ip` in a namespace, with the arguments separated by spaces.
pub(super) fn ip(namespace: &str, line: &str) -> anyhow::Result<()> {
    run("ip", &["-n", namespace].into_iter().chain(line.split(' ')).collect::<Vec<_>>())
}

/// Runs an nft script atomically.
pub(super) fn nft(namespace: &str, script: &str) -> anyhow::Result<()> {
    run("ip", &["netns", "exec", namespace, "nft", script])
}

/// Returns a name for a namespace that no other thread of this process has.
fn new_name() -> String {
    static MADE: AtomicUsize = AtomicUsize::new(0);
    format!("tfj{}n{}", std::process::id(), MADE.fetch_add(1, Ordering::Relaxed))
}

/// Runs `attempt` in a temporary namespace; returns why it failed, if it did.
fn tried(attempt: impl FnOnce(&str) -> anyhow::Result<()>) -> Option<String> {
    let name = new_name();
    let made = run("ip", &["netns", "add", &name]).and_then(|()| attempt(&name));
    // Ignore errors: if the namespace could not be created, there is nothing to remove.
    let _ = run("ip", &["netns", "del", &name]);
    made.err().map(|e| format!("{e:#}"))
}

impl Drop for Switch {
    fn drop(&mut self) {
        for host in &self.hosts {
            let _ = run("ip", &["netns", "del", &host.name]);
        }
        let _ = run("ip", &["netns", "del", &self.name]);
    }
}

fn output(program: &str, arguments: &[&str]) -> io::Result<Output> {
    Command::new(program).args(arguments).output()
}

fn run(program: &str, arguments: &[&str]) -> anyhow::Result<()> {
    let output = output(program, arguments).with_context(|| program.to_owned())?;
    if !output.status.success() {
        bail!("{program} {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reaches(switch: &Switch, from: usize, to: usize) -> bool {
        let mut ping = switch.command(from, std::path::Path::new("ping"));
        ping.args(["-c1", "-W1", switch.ip(to)]);
        ping.output().is_ok_and(|output| output.status.success())
    }

    #[test]
    fn a_cut_link_carries_nothing_until_it_is_mended() {
        if let Some(obstacle) = Switch::obstacle() {
            crate::skip::skipped("a_cut_link_carries_nothing_until_it_is_mended", &obstacle);
            return;
        }
        let mut switch = Switch::new(3).unwrap();
        assert!(reaches(&switch, 0, 1));
        let link = switch.link(0, 1);
        link.cut().unwrap();
        assert!(!reaches(&switch, 0, 1));
        assert!(reaches(&switch, 0, 2));
        assert!(switch.dropped().unwrap() > 0);
        link.mend().unwrap();
        assert!(reaches(&switch, 0, 1));
        link.mend().expect("mending twice is no error");
        link.cut().unwrap();
        switch.link(1, 2).weaken().unwrap();
        assert!(!reaches(&switch, 0, 1));
        switch.heal().unwrap();
        assert!(reaches(&switch, 0, 1));
        switch.ensure(3).unwrap();
        assert!(reaches(&switch, 3, 1));
    }
}
