//! The guests that this host expects from others, and the sockets through which `relay` lets them in.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, Permissions},
    io,
    os::unix::fs::{DirBuilderExt, PermissionsExt, chown},
    path::{Path, PathBuf},
    time::Duration,
};

use api::{
    error::{ApiError, ErrorCode},
    proto::RelayChannel,
};
use model::{NodeId, VmId};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};
use tonic::Status;

use crate::{
    confinement::User,
    hypervisor::{GuestSpec, domain_xml::name_prefix, migration::Destination},
    trust::Trust,
};

pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Socket that libvirtd listens on where its configuration does not say otherwise.
const LIBVIRTD: &str = "/run/libvirt/libvirt-sock";
/// Socket of the modular daemon, which libvirt's client prefers where it exists.
const VIRTQEMUD: &str = "/run/libvirt/virtqemud-sock";

/// The incoming migrations that this host expects.
pub struct Arrivals {
    dir: PathBuf,
    control: Option<PathBuf>,
    expected: watch::Sender<BTreeMap<VmId, Arrival>>,
    news: Notify,
}

/// An expected incoming migration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Arrival {
    /// The host that it comes from.
    pub source: NodeId,
    /// Describes the guest as it will be here.
    pub spec: GuestSpec,
    /// Files and bridges that were prepared for the guest, under the placement that it will have.
    pub destination: Destination,
}

/// Returns the folder for the sockets of moving guests, the same on every host of a cloud.
pub fn socket_dir(cluster: &str) -> PathBuf {
    Path::new("/run").join(name_prefix(cluster).trim_end_matches('-'))
}

/// Returns the socket that a libvirt URI leads to; `None` when it leads somewhere else.
pub fn control_socket(uri: &str) -> Option<PathBuf> {
    let (way, query) = uri.split_once('?').unwrap_or((uri, ""));
    let named = query.split('&').find_map(|part| part.strip_prefix("socket="));
    matches!(way, "qemu:///system" | "qemu+unix:///system").then(|| named.unwrap_or(LIBVIRTD).into())
}

/// Returns the daemon's socket as it is now: the daemon may have been started, or exchanged, after the agent.
fn present_socket(configured: &Path, modular: &Path) -> PathBuf {
    if configured == Path::new(LIBVIRTD) && modular.exists() { modular } else { configured }.into()
}

impl Arrivals {
    /// `control` is libvirtd's own socket. Without it, no guest can migrate in through sockets.
    pub fn new(dir: PathBuf, control: Option<PathBuf>) -> Self {
        Self { dir, control, expected: watch::Sender::default(), news: Notify::new() }
    }

    /// Returns whether guests move through sockets: without libvirtd they do not.
    pub fn have_sockets(&self) -> bool {
        self.control.is_some()
    }

    /// Creates the folder. Guests' users may pass through it, each to its own sockets.
    ///
    /// # Errors
    /// When the folder cannot be made.
    pub fn make_dir(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        fs::set_permissions(&self.dir, Permissions::from_mode(0o711))
    }

    /// Makes an empty folder for the sockets of an incoming guest, closed to all but its QEMU: they give control of the guest.
    pub(crate) fn make_folder(&self, vm: VmId, user: User) -> io::Result<()> {
        let folder = self.folder(vm);
        self.make_dir()?;
        let _ = fs::remove_dir_all(&folder);
        DirBuilder::new().mode(0o700).create(&folder)?;
        chown(&folder, Some(user.uid), Some(user.gid))
    }

    /// `packaging/apparmor/trefoil` names this folder and its sockets too.
    fn folder(&self, vm: VmId) -> PathBuf {
        self.dir.join(vm.to_string())
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Lets the source send the guest from now on. Replaces what was expected of the machine before.
    pub fn expect(&self, vm: VmId, arrival: Arrival) {
        self.expected.send_modify(|expected| drop(expected.insert(vm, arrival)));
    }

    /// Waits until this guest is expected, at most for `limit`.
    pub(crate) async fn until_expected(&self, vm: &str, epoch: u64, limit: Duration) {
        let (Ok(vm), mut expected) = (vm.parse::<VmId>(), self.expected.subscribe()) else { return };
        let is_expected = |all: &BTreeMap<VmId, Arrival>| all.get(&vm).is_some_and(|it| it.destination.epoch == epoch);
        drop(timeout(limit, expected.wait_for(is_expected)).await);
    }

    /// Has the host scanned at once. A guest that has arrived is paused until a scan finds it.
    pub(crate) fn note_transfer_ended(&self) {
        self.news.notify_one();
    }

    /// Waits until a guest may have arrived. Cancel-safe, and for one caller.
    pub(crate) async fn transfer_ended(&self) {
        self.news.notified().await;
    }

    /// Refuses all incoming guests except these from now on. The others have arrived or were given up, and their open connections
    /// end a minute later.
    pub fn retain(&self, expected: &BTreeMap<VmId, u64>) {
        let stays = |vm: &VmId, arrival: &mut Arrival| {
            let stays = expected.get(vm) == Some(&arrival.destination.epoch);
            if !stays && self.have_sockets() {
                // The next arrival removes a folder that is left.
                let _ = fs::remove_dir_all(self.folder(*vm));
            }
            stays
        };
        self.expected.send_modify(|all| all.retain(stays));
    }

    /// Returns the expected guests, each with the epoch of the placement that it will have.
    pub fn epochs(&self) -> BTreeMap<VmId, u64> {
        self.expected.borrow().iter().map(|(vm, arrival)| (*vm, arrival.destination.epoch)).collect()
    }

    /// Returns the expected guest, if it comes from `peer`.
    pub(crate) fn find(&self, vm: &str, epoch: u64, peer: &str) -> Result<(VmId, Arrival), Status> {
        let vm: VmId = vm.parse().map_err(|()| ApiError::invalid("vm must be an id such as vm-17"))?;
        let expected = self.expected.borrow();
        let arrival = expected.get(&vm).filter(|arrival| arrival.destination.epoch == epoch);
        let arrival = arrival.ok_or_else(|| ApiError::not_found(format!("{vm} is not expected here")))?;
        if peer != arrival.source.to_string() {
            return Err(ApiError::forbidden(format!("{vm} is not expected from {peer}")).into());
        }
        Ok((vm, arrival.clone()))
    }

    /// Waits until a connection of this guest must end: its source was removed from the cloud, or the guest has not been expected
    /// for `last_words`.
    pub(crate) async fn until_unwelcome(&self, trust: &Trust, vm: VmId, coming: &Arrival, last_words: Duration) {
        let epoch = coming.destination.epoch;
        let mut expected_at = Instant::now();
        while !trust.is_gone(coming.source) && expected_at.elapsed() < last_words {
            sleep(LOOK_EVERY).await;
            if self.expected.borrow().get(&vm).is_some_and(|arrival| arrival.destination.epoch == epoch) {
                expected_at = Instant::now();
            }
        }
    }

    pub(crate) fn socket(&self, vm: VmId, channel: RelayChannel) -> Result<PathBuf, Status> {
        match channel {
            RelayChannel::Control => match &self.control {
                Some(control) => Ok(present_socket(control, Path::new(VIRTQEMUD))),
                None => Err(ErrorCode::Unavailable.error("no libvirtd here").into()),
            },
            RelayChannel::Memory => Ok(self.folder(vm).join("memory")),
            RelayChannel::Disk => Ok(self.folder(vm).join("disk")),
            RelayChannel::Unspecified => Err(ApiError::invalid("which channel?").into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uri_says_which_socket_libvirtd_has() {
        for (uri, socket) in [
            ("qemu:///system", Some("/run/libvirt/libvirt-sock")),
            ("qemu+unix:///system?socket=/x/sock", Some("/x/sock")),
            ("qemu+unix:///system?mode=direct&socket=/x/sock", Some("/x/sock")),
            ("qemu+tls://host/system", None),
            ("test:///default", None),
        ] {
            assert_eq!(control_socket(uri), socket.map(PathBuf::from), "{uri}");
        }
        assert!(socket_dir("demo").to_string_lossy().len() < 60, "a socket's path is short");
    }

    #[test]
    fn the_modular_daemon_is_used_where_it_listens_unless_a_socket_is_named() {
        let (there, missing) = (Path::new("/"), Path::new("/no/such/socket"));
        assert_eq!(present_socket(Path::new(LIBVIRTD), there), there);
        assert_eq!(present_socket(Path::new(LIBVIRTD), missing), Path::new(LIBVIRTD));
        assert_eq!(present_socket(Path::new("/x/sock"), there), Path::new("/x/sock"));
    }
}
