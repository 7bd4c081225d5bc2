//! Test hosts and guests. A host is a thread with its own namespaces; a guest is a namespace with a veth pair to a bridge.

use std::{
    collections::BTreeMap,
    fs::File,
    future::Future,
    io::Write,
    net::IpAddr,
    path::Path,
    process::Command,
    sync::{
        Arc,
        mpsc::{Sender, channel},
    },
    thread,
};

use model::{
    DesiredNetwork, NetworkId,
    encryption::{DesiredEncryption, EncryptionReport},
};
use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
    unistd::{Pid, Uid, gettid},
};
use tokio::runtime::{Builder, Runtime};

use crate::guard::deposit;
use crate::network::{
    CloudTag, Findings, Network, contract,
    linux::{LinuxNetwork, namespace::Namespace},
};

/// The cloud of all tests that need only one.
pub const CLOUD: CloudTag = CloudTag(*b"test");

type Job = Box<dyn FnOnce(&Runtime) + Send>;

pub struct Host {
    pub underlay: IpAddr,
    pub thread: Pid,
    jobs: Sender<Job>,
    /// The switch's thread ends with the last host that is plugged into it.
    switch: Option<Arc<Host>>,
}

/// Creates hosts on one switch, at 10.77.0.11, 10.77.0.12 and so on. Prints the reason and returns `None` if this machine cannot
/// run them.
pub fn lab<const N: usize>() -> Option<[Host; N]> {
    if let Some(reason) = obstacle() {
        skipped(&reason);
        return None;
    }
    let switch = Arc::new(Host::boot([10, 77, 0, 1].into(), None));
    let hosts = std::array::from_fn(|at| Host::boot([10, 77, 0, 11 + at as u8].into(), Some(switch.clone())));
    switch.shell("ip link add sw type bridge; ip link set sw up");
    for host in &hosts {
        switch.shell(&format!("ip link add p{0} up master sw type veth peer name under0 netns {0}", host.thread));
        host.shell(&format!("ip address add {}/24 dev under0; ip link set under0 up", host.underlay));
    }
    Some(hosts)
}

/// Returns why there can be no hosts on this machine; `None` when there can.
fn obstacle() -> Option<String> {
    if !Uid::effective().is_root() {
        return Some("needs root".into());
    }
    let tools = [
        ("dnsmasq", "--version"),
        ("nft", "--version"),
        ("ip", "-V"),
        ("busybox", "--help"),
        ("dhclient", "--version"),
    ];
    let missing = |(tool, argument): &(&str, &str)| Command::new(tool).arg(argument).output().is_err();
    tools.iter().find(|tool| missing(tool)).map(|(tool, _)| format!("{tool} is not installed"))
}

/// Reports a skipped test on the terminal, and in the file that the test command counts.
pub fn skipped(reason: &str) {
    let test = thread::current().name().unwrap_or_default().to_owned();
    println!("skipped: {test}: {reason}");
    if let Some(path) = std::env::var_os("TREFOIL_SKIPPED") {
        let file = File::options().append(true).create(true).open(path);
        file.and_then(|mut file| file.write_all(format!("{test}: {reason}\n").as_bytes()))
            .expect("the list of skipped tests");
    }
}

impl Host {
    /// Returns namespaces without any device, which are plugged in nowhere.
    pub fn alone() -> Self {
        Self::boot([127, 0, 0, 1].into(), None)
    }

    fn boot(underlay: IpAddr, switch: Option<Arc<Host>>) -> Self {
        let (jobs, taken) = channel::<Job>();
        let (tell, told) = channel();
        thread::spawn(move || {
            unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).expect("namespaces for a host");
            let none = None::<&str>;
            mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).expect("mounts of its own");
            mount(Some("tmpfs"), "/run", Some("tmpfs"), MsFlags::empty(), none).expect("an empty /run");
            ip("link set lo up");
            let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
            tell.send(gettid()).expect("the test waits for its hosts");
            taken.iter().for_each(|job| job(&runtime));
        });
        Self { underlay, thread: told.recv().expect("the host boots"), jobs, switch }
    }

    pub fn switch(&self) -> &Self {
        self.switch.as_ref().expect("a host that is plugged in")
    }

    /// Runs `work` on the host, and panics here when it panics there.
    pub fn run<T, F>(&self, work: impl FnOnce() -> F + Send + 'static) -> T
    where
        T: Send + 'static,
        F: Future<Output = T>,
    {
        let (tell, told) = channel();
        let job = move |runtime: &Runtime| {
            let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| runtime.block_on(work())));
            let _ = tell.send(result);
        };
        self.jobs.send(Box::new(job)).expect("the host runs");
        told.recv().expect("the host runs").unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    pub fn ensure(&self, networks: &[DesiredNetwork]) {
        networks.iter().for_each(|desired| self.ensure_in(CLOUD, desired).expect("the network is made"));
    }

    pub fn ensure_in(&self, cloud: CloudTag, desired: &DesiredNetwork) -> Result<(), String> {
        let (desired, local) = (desired.clone(), self.underlay);
        self.run(
            move || async move { open_in(cloud, local).await.ensure(&desired, local).await.map_err(|e| e.to_string()) },
        )
    }

    pub fn complete(&self, networks: &[DesiredNetwork]) -> Vec<(u64, bool)> {
        self.complete_in(CLOUD, networks)
    }

    pub fn complete_in(&self, cloud: CloudTag, networks: &[DesiredNetwork]) -> Vec<(u64, bool)> {
        let (networks, local) = (networks.to_vec(), self.underlay);
        self.run(move || async move {
            let observed = open_in(cloud, local).await.observed(&networks).await.expect("a look at the networks");
            observed.into_iter().map(|observed| (observed.network.0, observed.complete)).collect()
        })
    }

    pub fn remove(&self, ids: &[u64]) {
        ids.iter().for_each(|id| self.remove_in(CLOUD, *id));
    }

    pub fn remove_in(&self, cloud: CloudTag, id: u64) {
        let local = self.underlay;
        self.run(
            move || async move { open_in(cloud, local).await.remove(NetworkId(id)).await.expect("it is removed") },
        );
    }

    /// Output of a shell script on the host, which must succeed.
    pub fn shell(&self, script: &str) -> String {
        let script = script.to_string();
        self.run(move || async move { shell(&script) })
    }

    /// Returns whether the gateway's MAC address was ever heard through the tunnel.
    pub fn heard_a_gateway_over_the_tunnel(&self, id: u32) -> bool {
        let mac = self.shell(&format!("ip -n tf-test{id} -br link show eth0 | awk '{{print $3}}'"));
        let entries = self.shell(&format!("bridge fdb show dev tfxtest{id}"));
        entries.contains(mac.trim())
    }

    /// Asserts that nothing of Trefoil is left, in the kernel or in files. A guest's tap goes with it, a moment later.
    pub fn is_as_new(&self) {
        let left = self.shell(
            "ip -br link | grep -E '^tf[bxwge]' || true; ip netns list | grep tf- || true
             nft list tables | grep trefoil || true; ls /run/trefoil/network 2>/dev/null || true",
        );
        assert_eq!(left.trim(), "", "left on the host");
    }
}

impl Drop for Host {
    /// Kills the servers that a failed test leaves behind. They would keep the host's namespaces alive for ever.
    fn drop(&mut self) {
        let kill = "for p in /run/names.pid /run/trefoil/network/*/pid /run/trefoil/network/*/views/*/pid; do \
                    [ -e $p ] && kill -9 $(cat $p); done 2>/dev/null; true";
        self.run(async move || drop(Command::new("sh").args(["-c", kill]).status()));
    }
}

/// The networks of a host as one process keeps them, with what it remembers.
pub struct Agent<'a> {
    host: &'a Host,
    network: Arc<LinuxNetwork>,
    pub wanted: Vec<DesiredNetwork>,
}

impl<'a> Agent<'a> {
    pub fn start(host: &'a Host, wanted: Vec<DesiredNetwork>) -> Self {
        let local = host.underlay;
        let agent = Self { host, network: host.run(move || open(local)).into(), wanted };
        agent.reconcile();
        agent
    }

    /// Starts an agent that has no assignment yet.
    pub fn idle(host: &'a Host) -> Self {
        let local = host.underlay;
        Self { host, network: host.run(move || open(local)).into(), wanted: Vec::new() }
    }

    pub fn follow(&mut self, assignment: model::Assignment) -> Option<EncryptionReport> {
        self.wanted = assignment.networks;
        self.encrypt(assignment.encryption)
    }

    /// Makes the networks before the encryption has its own turn, which is the harder order.
    pub fn encrypt(&self, desired: DesiredEncryption) -> Option<EncryptionReport> {
        self.network.set_encryption(desired, &self.wanted);
        self.reconcile();
        let network = self.network.clone();
        self.host.run(async move || network.reconcile_encryption().await.unwrap())
    }

    /// Starts with what the guard of this data directory keeps, and leaves its own socket there.
    pub fn guarded(host: &'a Host, wanted: Vec<DesiredNetwork>, data: &Path) -> Self {
        let (local, data) = (host.underlay, data.to_owned());
        let network = host.run(async move || {
            let mut network = open(local).await;
            deposit::store(&data, &network.share_fail_closed(deposit::fetch(&data)).unwrap()).unwrap();
            network
        });
        let agent = Self { host, network: network.into(), wanted };
        agent.reconcile();
        agent
    }

    pub fn remove(&self, id: u64) {
        let network = self.network.clone();
        self.host.run(move || async move { network.remove(NetworkId(id)).await.unwrap() });
    }

    /// Makes what a scan finds incomplete, which must be enough. Returns how many networks that were.
    pub fn reconcile(&self) -> usize {
        let (network, wanted, local) = (self.network.clone(), self.wanted.clone(), self.host.underlay);
        self.host.run(move || async move {
            let found = network.observed(&wanted).await.unwrap();
            let wrong: Vec<_> = wanted
                .iter()
                .filter(|desired| !found.iter().any(|it| it.network == desired.network && it.complete))
                .collect();
            for desired in &wrong {
                network.ensure(desired, local).await.unwrap();
            }
            assert!(network.observed(&wanted).await.unwrap().iter().all(|it| it.complete));
            wrong.len()
        })
    }

    pub fn try_paths(&self) -> Findings {
        let (network, wanted) = (self.network.clone(), self.wanted.clone());
        self.host.run(move || async move { network.try_paths(&wanted).await.unwrap() })
    }

    /// Returns the text of the problem that a check finds.
    pub fn problem(&self, check: &str) -> Option<String> {
        self.try_paths().problems.into_iter().find(|it| it.check == check).map(|it| it.what)
    }

    /// Returns whether a repair was noted since the last call.
    pub fn has_told(&self) -> bool {
        !std::mem::take(&mut self.network.paths.lock().unwrap().repairs).is_empty()
    }

    pub fn until_flushed(&self) {
        let network = self.network.clone();
        self.host.run(move || async move { network.flushed().await.unwrap() });
    }
}

/// A namespace that acts as a guest, with a veth that acts as its tap.
pub struct Guest<'a> {
    host: &'a Host,
    pub id: u32,
    last: u8,
    name: String,
}

impl<'a> Guest<'a> {
    pub fn plug(host: &'a Host, id: u32, last: u8) -> Self {
        Self::plug_in(CLOUD, host, id, last)
    }

    pub fn plug_in(cloud: CloudTag, host: &'a Host, id: u32, last: u8) -> Self {
        let guest = Self { host, id, last, name: format!("{cloud}{id}x{last}") };
        let (name, mac) = (&guest.name, guest.mac());
        let tap = cloud.tap(contract::mac(id, last));
        let tap_mac = format!("fe{}", &mac[2..]);
        host.shell(&format!(
            "ip netns add {name}; mtu=$(ip -o link show tfb{cloud}{id} | sed 's/.* mtu \\([0-9]*\\) .*/\\1/')
             ip link add {tap} address {tap_mac} mtu $mtu type veth peer name eth0 address {mac} mtu $mtu netns {name}
             ip link set {tap} master tfb{cloud}{id}; ip link set {tap} up
             ip -n {name} link set lo up; ip -n {name} link set eth0 up"
        ));
        guest
    }

    /// Plugs a guest in that has its address and its router.
    pub fn online(host: &'a Host, id: u32, last: u8) -> Self {
        let guest = Self::plug(host, id, last);
        assert!(
            guest.does(&format!("sh -c 'ip address add 10.0.0.{last}/24 dev eth0; ip route add default via 10.0.0.1'"))
        );
        guest
    }

    /// Moves the guest's tap from one host to another, and announces the guest there, as a hypervisor does.
    pub fn migrate(&self, from: &Host, to: &Host) {
        let tap = CLOUD.tap(contract::mac(self.id, self.last));
        from.shell(&format!("ip link set {tap} netns {}", to.thread));
        to.shell(&format!("ip link set {tap} master tfb{CLOUD}{} up", self.id));
        self.does(&format!("busybox arping -q -c1 -w1 -U -I eth0 10.0.0.{}", self.last));
    }

    /// Runs `work` on a thread in the guest.
    pub fn within<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let name = self.name.clone();
        self.host.run(async move || {
            let guest = Namespace::find(&name).expect("the namespaces").expect("the guest");
            guest.within(work).await.expect("a thread in the guest")
        })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn mac(&self) -> String {
        contract::mac(self.id, self.last).to_string()
    }

    /// Gets a DHCP lease and configures its address. Returns the lease's values; empty if no server answers within thirty tries.
    pub fn lease(&self) -> BTreeMap<String, String> {
        let name = &self.name;
        let told = self.host.shell(&format!(
            r#"cat >/run/{name}.sh <<'S'
#!/bin/sh
[ "$1" = bound ] || exit 0
env >/run/{name}.env
ip address flush dev eth0; ip address add $ip/24 dev eth0
S
chmod 755 /run/{name}.sh; rm -f /run/{name}.env
ip netns exec {name} busybox udhcpc -i eth0 -s /run/{name}.sh -O mtu -O staticroutes -f -n -q -t 30 -T 1 >/run/{name}.log 2>&1 || true
cat /run/{name}.env 2>/dev/null || true"#
        ));
        told.lines().filter_map(|line| line.split_once('=')).map(|(k, v)| (k.into(), v.into())).collect()
    }

    /// Starts a DHCP client with this id, which holds a lease until the guest is gone. Returns the outcome of its request.
    pub fn hold_lease(&self, client_id: &str) -> String {
        let name = &self.name;
        self.host.shell(&format!(
            r#"printf '#!/bin/sh\necho "$1 $ip" >>/run/{name}.events\n' >/run/{name}.hold
chmod 755 /run/{name}.hold; rm -f /run/{name}.events
ip netns exec {name} busybox udhcpc -i eth0 -s /run/{name}.hold -x 0x3d:{client_id} -f >/run/{name}.log 2>&1 &
echo $! >/run/{name}.pid"#
        ));
        // Skips the client's first event, which says that it has no lease.
        self.event_after(1)
    }

    /// Asks again for the lease that it holds. Returns the first answer.
    pub fn renew_lease(&self) -> String {
        let name = &self.name;
        let before = self.host.shell(&format!("wc -l </run/{name}.events; kill -USR1 $(cat /run/{name}.pid)"));
        self.event_after(before.trim().parse().expect("a number of events"))
    }

    fn event_after(&self, events: usize) -> String {
        let line = events + 1;
        let wait = format!(
            "i=0; while [ $i -lt 600 ] && [ -z \"$(sed -n {line}p /run/{0}.events 2>/dev/null)\" ]; do sleep 0.05; i=$((i+1)); done
             sed -n {line}p /run/{0}.events",
            self.name
        );
        self.host.shell(&wait).trim().into()
    }

    /// Returns whether `10.0.0.LAST` answers, within thirty tries.
    pub fn reaches(&self, last: u8) -> bool {
        self.reaches_with(last, 56)
    }

    /// Pings like `reaches`, with packets of `bytes` bytes.
    pub fn reaches_with(&self, last: u8, bytes: u32) -> bool {
        self.pings(last, bytes, 30)
    }

    /// Returns whether `10.0.0.LAST` answers none of three pings.
    pub fn misses(&self, last: u8) -> bool {
        !self.pings(last, 56, 3)
    }

    fn pings(&self, last: u8, bytes: u32, tries: u32) -> bool {
        let name = &self.name;
        let out = self.host.shell(&format!(
            "ip -n {name} neighbour flush dev eth0; i=0
             while [ $i -lt {tries} ]; do
               ip netns exec {name} busybox ping -c1 -W1 -s {bytes} 10.0.0.{last} >/dev/null && echo yes && break; i=$((i+1))
             done; true"
        ));
        out.trim() == "yes"
    }

    /// Returns whether a command in the guest succeeds.
    pub fn does(&self, command: &str) -> bool {
        let name = &self.name;
        let out = self.host.shell(&format!("ip netns exec {name} {command} >/dev/null 2>&1 && echo yes; true"));
        out.trim() == "yes"
    }

    /// Returns how many packets the guest has received.
    pub fn received(&self) -> u64 {
        let name = &self.name;
        let script = format!("ip -n {name} -s link show eth0 | awk '/RX:/ {{ getline; print $2 }}'");
        let count = self.host.shell(&script);
        count.trim().parse().expect("a number of packets")
    }

    /// The MAC address that answered for `10.0.0.LAST`.
    pub fn neighbour(&self, last: u8) -> String {
        let name = &self.name;
        self.host.shell(&format!("ip -n {name} neighbour show 10.0.0.{last} | awk '{{print $5}}'")).trim().into()
    }
}

impl Drop for Guest<'_> {
    fn drop(&mut self) {
        if !thread::panicking() {
            let end = "cat /run/$n.pid /run/$n.served 2>/dev/null | while read p; do kill $p; done 2>/dev/null; true";
            self.host.shell(&format!("n={}; {end}; ip netns delete $n", self.name));
        }
    }
}

pub async fn open(local: IpAddr) -> LinuxNetwork {
    open_in(CLOUD, local).await
}

pub async fn open_in(cloud: CloudTag, local: IpAddr) -> LinuxNetwork {
    LinuxNetwork::open(cloud, local).await.expect("the networks of a host")
}

/// `ip` on the calling thread's host.
pub fn ip(arguments: &str) {
    shell(&format!("ip {arguments}"));
}

fn shell(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().expect("a shell");
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{script}: {out}{err}");
    out.into_owned()
}
