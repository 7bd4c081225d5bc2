//! The source's side of a migration: listens on three sockets, and relays each connection as a call to the destination's agent.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use api::{
    error::ApiError,
    proto::{
        Chunk, DescribeArrivalReply, DescribeArrivalRequest, RelayChannel, RelayHeader, RelayRequest,
        node_data_client::NodeDataClient, relay_request::Part,
    },
    tls::connect_with,
};
use futures::StreamExt;
use model::{Mac, MoveEnd, VmId};
use tokio::{
    net::{UnixListener, UnixStream},
    sync::mpsc,
    task::JoinSet,
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Status,
    transport::{Channel, Endpoint},
};

use super::{Arrivals, CHUNKS_UNDER_WAY, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, collect, deliver};
use crate::{
    hypervisor::migration::{Destination, Route},
    trust::Trust,
};

/// Timeout for the destination's response, which it gives from memory, after a short wait for its preparation.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum DepartureError {
    /// The destination's agent cannot be reached, or does not expect the guest from here (yet).
    #[error("the destination: {0}")]
    Destination(String),
    /// A socket cannot be made, or a disk not read.
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("a blocking task was cut short")]
    CutShort,
}

/// An outgoing migration's route, open for as long as this value lives. Dropping it during the migration makes the migration fail,
/// and the guest stays here.
pub struct Departure {
    pub route: Route,
    pub destination: Destination,
    _listeners: JoinSet<()>,
}

impl Departure {
    /// Queries the destination's agent, and opens the sockets. `own` says whether this host migrates through sockets at all.
    ///
    /// # Errors
    /// When the other agent cannot be reached or does not expect the guest, or a socket cannot be made.
    pub async fn open(own: &Arrivals, trust: &Arc<Trust>, end: &MoveEnd, vm: VmId) -> Result<Self, DepartureError> {
        let (client, destination) = query_destination(trust, end, vm).await?;
        let epoch = end.epoch;
        let dir = own.dir();
        let (route, mut listeners) = (Route::new(dir, vm), JoinSet::new());
        if !own.have_sockets() {
            return Ok(Self { route, destination, _listeners: listeners });
        }
        own.make_dir().map_err(socket_error(dir))?;
        for (path, which) in [
            (&route.control, RelayChannel::Control),
            (&route.memory, RelayChannel::Memory),
            (&route.disk, RelayChannel::Disk),
        ] {
            // Left by an agent that was killed.
            match fs::remove_file(path) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(socket_error(path)(e)),
                _ => {}
            }
            let listener = UnixListener::bind(path).map_err(socket_error(path))?;
            // libvirt gives the disk's socket to the user of the guest's QEMU.
            fs::set_permissions(path, Permissions::from_mode(0o600)).map_err(socket_error(path))?;
            let header = RelayHeader { vm: vm.to_string(), epoch, channel: which.into() };
            listeners.spawn(attend(listener, client.clone(), header));
        }
        Ok(Self { route, destination, _listeners: listeners })
    }
}

impl Drop for Departure {
    fn drop(&mut self) {
        for path in [&self.route.control, &self.route.memory, &self.route.disk] {
            // The next departure removes a socket that is left.
            let _ = fs::remove_file(path);
        }
    }
}

/// Asks the destination's agent what it has prepared for the guest. Returns the answer, and a client for that agent. The client
/// refuses any other host that answers at that address.
///
/// # Errors
/// When it cannot be reached, or does not expect the guest from here (yet).
pub async fn query_destination(
    trust: &Arc<Trust>,
    end: &MoveEnd,
    vm: VmId,
) -> Result<(NodeDataClient<Channel>, Destination), DepartureError> {
    let (tls, epoch) = (trust.to_host(Some(end.node)), end.epoch);
    let tune = |it: Endpoint| {
        let it = it.http2_keep_alive_interval(KEEPALIVE_INTERVAL).keep_alive_timeout(KEEPALIVE_TIMEOUT);
        it.connect_timeout(ANSWER_LIMIT)
    };
    let channel = connect_with(&end.address, &tls, tune).map_err(|e| DepartureError::Destination(e.to_string()))?;
    let client = NodeDataClient::new(channel);
    let asked = DescribeArrivalRequest { vm: vm.to_string(), epoch };
    match timeout(ANSWER_LIMIT, client.clone().describe_arrival(asked)).await {
        Ok(Ok(told)) => Ok((client, destination(told.into_inner(), epoch)?)),
        Ok(Err(status)) => Err(DepartureError::Destination(ApiError::from(status).to_string())),
        Err(_) => Err(DepartureError::Destination("no answer in time".into())),
    }
}

fn destination(told: DescribeArrivalReply, epoch: u64) -> Result<Destination, DepartureError> {
    let mut bridges = Vec::new();
    for bridge in told.bridges {
        let mac = <[u8; 6]>::try_from(&*bridge.mac);
        let mac = mac.map_err(|_| DepartureError::Destination("a MAC address has six bytes".into()))?;
        bridges.push((Mac(mac), bridge.bridge));
    }
    let (disk, seed, console) = (told.disk.into(), told.seed.into(), told.console.into());
    Ok(Destination { epoch, disk, seed, console, bridges, ..Default::default() })
}

/// Serves one of the sockets. Its connections end with this task.
async fn attend(listener: UnixListener, client: NodeDataClient<Channel>, header: RelayHeader) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((near, _)) => drop(connections.spawn(carry(near, client.clone(), header.clone()))),
                Err(error) => {
                    tracing::warn!(vm = header.vm, %error, "a socket of a guest that goes failed");
                    return;
                }
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn carry(near: UnixStream, mut client: NodeDataClient<Channel>, header: RelayHeader) {
    let vm = header.vm.clone();
    if let Err(error) = join(near, &mut client, header).await {
        // libvirt says only that its socket was closed.
        tracing::info!(vm, %error, "a connection of an outgoing migration has ended");
    }
}

async fn join(near: UnixStream, client: &mut NodeDataClient<Channel>, header: RelayHeader) -> Result<(), Status> {
    let (send, requests) = mpsc::channel(CHUNKS_UNDER_WAY);
    let message = |part| RelayRequest { part: Some(part) };
    // The channel has room, because nothing else was sent yet.
    let _ = send.send(message(Part::Header(header))).await;
    let (from_socket, to_socket) = near.into_split();
    let outward =
        async move { collect(from_socket, |data| send.send(message(Part::Data(data)))).await.map_err(Status::from) };
    let inward = async {
        let answers = client.relay(ReceiverStream::new(requests)).await?.into_inner();
        let data = answers.map(|chunk| chunk.map(|Chunk { data }| data));
        deliver(Box::pin(data), to_socket).await.map_err(Status::from)
    };
    // The end of one direction leaves the other one open; a failure of one ends both.
    tokio::try_join!(outward, inward).map(drop)
}

fn socket_error(path: &Path) -> impl FnOnce(io::Error) -> DepartureError {
    let path = path.to_owned();
    move |source| DepartureError::File { path, source }
}
