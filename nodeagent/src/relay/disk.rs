//! Sends the disk of a stopped machine to another host: one file in one call, hashed on both sides.
//!
//! ```text
//!  source:       read, hash ──▶ header, bytes or runs of zeros, digest ──▶ destination: write, hash
//!                Ok: let go ◀── answer ─────────────────────────────────── the digests are equal: sync, take in
//! ```
//! The machine has arrived only once the destination has accepted the file. A stream with a missing or wrong digest leaves
//! nothing behind. An interrupted transfer is not resumed; the next migration starts over. Deliberately not here: when a machine
//! moves, and what keeps it from being started meanwhile (`model::steps`).

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read, Seek, SeekFrom, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use api::{
    error::{ApiError, ErrorCode},
    proto::{DiskHeader, Done, SendDiskRequest, node_data_client::NodeDataClient, send_disk_request::Part},
};
use bytes::Bytes;
use model::{Digest, VmId};
use nix::sys::statvfs::statvfs;
use tokio::{sync::mpsc, task::spawn_blocking, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, Streaming, transport::Channel};

use super::{Arrival, DepartureError, HEADER_LIMIT};
use crate::{
    host::Host,
    hypervisor::{
        HypervisorError, firmware_state,
        guest_dir::{data_disk, data_disks},
        job::Job,
        qcow2,
    },
    images::{CHUNK_BYTES, CHUNKS_UNDER_WAY, IDLE_TIMEOUT},
};

/// The number of a data disk in a header that brings only UEFI variables, and is followed by nothing.
const ONLY_VARIABLES: u64 = u64::MAX;

static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];

/// Sends the data disks and then the root disk, on the source. Dropping this call ends it, and the destination removes what has come so far.
///
/// # Errors
/// When the file cannot be read, or the destination has not taken it in.
pub async fn send(
    to: NodeDataClient<Channel>,
    vm: VmId,
    epoch: u64,
    root: PathBuf,
    job: Arc<Job>,
) -> Result<(), DepartureError> {
    let unlisted = |error| DepartureError::File { path: root.clone(), source: io::Error::other(error) };
    for number in data_disks(&root).map_err(unlisted)? {
        send_one(to.clone(), vm, epoch, number, data_disk(&root, number), job.clone()).await?;
    }
    send_one(to, vm, epoch, 0, root, job).await
}

/// Sends a running guest's UEFI variables ahead of it. QEMU carries them too, but writes them to their file only when the guest
/// runs again. So a guest that arrives suspended would be backed up, or switched off, without them.
///
/// # Errors
/// When the file cannot be read, or the destination has not taken it in.
pub async fn send_variables(
    mut to: NodeDataClient<Channel>,
    vm: VmId,
    epoch: u64,
    root: PathBuf,
) -> Result<(), DepartureError> {
    let read = move || {
        firmware_state::variables(&root).map_err(|e| DepartureError::File { path: root, source: io::Error::other(e) })
    };
    let Some(variables) = spawn_blocking(read).await.map_err(|_| DepartureError::CutShort)?? else { return Ok(()) };
    let uefi_variables = variables.into();
    let header = DiskHeader { vm: vm.to_string(), epoch, size_bytes: 0, uefi_variables, data_disk: ONLY_VARIABLES };
    let sent = to.send_disk(tokio_stream::once(SendDiskRequest { part: Some(Part::Header(header)) }));
    let answer =
        timeout(IDLE_TIMEOUT, sent).await.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")));
    answer.map(drop).map_err(|status| DepartureError::Destination(ApiError::from(status).to_string()))
}

async fn send_one(
    mut to: NodeDataClient<Channel>,
    vm: VmId,
    epoch: u64,
    data_disk: u64,
    disk: PathBuf,
    job: Arc<Job>,
) -> Result<(), DepartureError> {
    let (parts, stream) = mpsc::channel(CHUNKS_UNDER_WAY);
    let reader = spawn_blocking(move || {
        let read = |disk: &Path| {
            let mut file = File::open(disk)?;
            let size_bytes = file.metadata()?.len();
            let uefi_variables = firmware_state::read(disk).map_err(io::Error::other)?.unwrap_or_default().into();
            let header = DiskHeader { vm: vm.to_string(), epoch, size_bytes, uefi_variables, data_disk };
            let _ = parts.blocking_send(SendDiskRequest { part: Some(Part::Header(header)) });
            read(&mut file, |part, done| {
                job.note(done, size_bytes);
                parts.blocking_send(SendDiskRequest { part: Some(part) }).is_ok()
            })
        };
        read(&disk).map_err(|source| DepartureError::File { path: disk, source })
    });
    let answer = to.send_disk(ReceiverStream::new(stream)).await;
    // Reports a read error first, because it explains why the destination got an incomplete disk.
    reader.await.map_err(|_| DepartureError::CutShort)??;
    answer.map(drop).map_err(|status| DepartureError::Destination(ApiError::from(status).to_string()))
}

/// Passes the file's content and then its digest to `hand_on`. Stops early if `hand_on` returns false.
fn read(file: &mut File, hand_on: impl Fn(Part, u64) -> bool) -> io::Result<()> {
    let (mut hasher, mut done) = (blake3::Hasher::new(), 0);
    loop {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let length = Read::by_ref(file).take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
        if length == 0 {
            hand_on(Part::Digest(Bytes::copy_from_slice(hasher.finalize().as_bytes())), done);
            return Ok(());
        }
        hasher.update(&chunk);
        done += length as u64;
        let part = if chunk == ZEROS[..length] { Part::Zeros(length as u64) } else { Part::Data(chunk.into()) };
        if !hand_on(part, done) {
            return Ok(());
        }
    }
}

/// Receives the disk, on the destination.
///
/// # Errors
/// When the machine is not expected, not from who asks, there is no room for its disk, or not all of it came.
pub async fn receive(host: &Arc<Host>, request: Request<Streaming<SendDiskRequest>>) -> Result<Done, Status> {
    let peer = host.trust.caller(&request)?;
    let mut stream = request.into_inner();
    let first =
        timeout(HEADER_LIMIT, stream.message()).await.map_err(|_| Status::deadline_exceeded("no header came"))??;
    let Some(SendDiskRequest { part: Some(Part::Header(header)) }) = first else {
        return Err(ApiError::invalid("the first message must be the header").into());
    };
    let (vm, arrival) = host.arrivals.find(&header.vm, header.epoch, &peer)?;
    if header.data_disk == ONLY_VARIABLES {
        return take_variables(host.clone(), arrival, header.uefi_variables).await;
    }
    if let Some(carried) = arrival.spec.volumes.iter().find(|volume| volume.carried) {
        // The hand-over would make the empty file that was prepared here the volume.
        let why = format!("{vm} has gone off, and only a live migration brings its volume '{}'", carried.name);
        return Err(ErrorCode::Precondition.error(why).into());
    }
    // Writes to a temporary name, so that the prepared disk stays unchanged until the received disk is complete.
    let file = arrival.destination.disk.with_extension("coming");
    let (parts, arrived) = mpsc::channel(CHUNKS_UNDER_WAY);
    let (path, size_bytes) = (file.clone(), header.size_bytes);
    let writer = spawn_blocking(move || {
        let written = write(&path, size_bytes, arrived);
        if written.is_err() {
            // Otherwise the file would take up room until the move is cleared away.
            let _ = fs::remove_file(&path);
        }
        written
    });
    let outcome = hand_over(&mut stream, parts).await;
    let written = writer.await.map_err(|_| ApiError::internal("a blocking task was cut short"))?;
    outcome?;
    written?;
    // The move may have been given up meanwhile.
    host.arrivals.find(&header.vm, header.epoch, &peer)?;
    let working = host.clone();
    let Arrival { spec, .. } = arrival;
    let taken = spawn_blocking(move || {
        if header.data_disk != 0 {
            // Taking in the root disk syncs the folder.
            let kept =
                qcow2::stands_on(&file, None).and_then(|()| Ok(fs::rename(&file, data_disk(&file, header.data_disk))?));
            return kept.map_err(|why| HypervisorError::Transient(format!("a data disk {why}")));
        }
        if !header.uefi_variables.is_empty() {
            firmware_state::write(&file, &header.uefi_variables)?;
        }
        working.hypervisor.take_in(&spec, &file)
    })
    .await;
    let refused = |error: HypervisorError| Status::from(ErrorCode::Unavailable.error(error.to_string()));
    taken.map_err(|_| ApiError::internal("a blocking task was cut short"))?.map_err(refused)?;
    host.arrivals.note_transfer_ended();
    tracing::info!(%vm, epoch = header.epoch, bytes = size_bytes, "the disk of a machine has come");
    Ok(Done {})
}

async fn take_variables(host: Arc<Host>, arrival: Arrival, variables: Bytes) -> Result<Done, Status> {
    let taken = spawn_blocking(move || match host.hypervisor.power(arrival.spec.vm)? {
        None => firmware_state::write(&arrival.destination.disk, &variables),
        // Its QEMU has the file open.
        Some(_) => Ok(()),
    });
    let taken = taken.await.map_err(|_| ApiError::internal("a blocking task was cut short"))?;
    taken.map(|()| Done {}).map_err(|error| ErrorCode::Unavailable.error(error.to_string()).into())
}

/// Passes parts from the network to the writer, until either ends.
async fn hand_over(stream: &mut Streaming<SendDiskRequest>, parts: mpsc::Sender<Part>) -> Result<(), Status> {
    loop {
        let message = timeout(IDLE_TIMEOUT, stream.message()).await;
        let message = message.map_err(|_| Status::deadline_exceeded("the sender fell silent"))??;
        let Some(SendDiskRequest { part }) = message else { return Ok(()) };
        let part = part.ok_or_else(|| Status::from(ApiError::invalid("a message without a part")))?;
        if parts.send(part).await.is_err() {
            // The writer ended early, and says why.
            return Ok(());
        }
    }
}

/// Writes the received parts, and syncs the file if it matches what was sent. Runs of zeros become holes.
fn write(path: &Path, size_bytes: u64, mut parts: mpsc::Receiver<Part>) -> Result<(), Status> {
    let failed = |error: io::Error| Status::from(ErrorCode::Unavailable.error(format!("{}: {error}", path.display())));
    check_room(path, size_bytes)?;
    let opened = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path);
    let mut file = opened.map_err(failed)?;
    let (mut hasher, mut length) = (blake3::Hasher::new(), 0_u64);
    while let Some(part) = parts.blocking_recv() {
        match part {
            Part::Header(_) => return Err(ApiError::invalid("only one header may come").into()),
            Part::Data(bytes) => {
                hasher.update(&bytes);
                file.write_all(&bytes).map_err(failed)?;
                durable::write_behind(&file, length, bytes.len());
                length += bytes.len() as u64;
            }
            Part::Zeros(run) => {
                let run = usize::try_from(run).ok().filter(|run| *run <= ZEROS.len());
                let run = run.ok_or_else(|| ApiError::invalid("a run of zeros is at most as long as a chunk"))?;
                hasher.update(&ZEROS[..run]);
                length += run as u64;
                file.seek(SeekFrom::Current(run as i64)).map_err(failed)?;
            }
            Part::Digest(told) => {
                let found = Digest(*hasher.finalize().as_bytes());
                if length != size_bytes || told[..] != found.0 {
                    let what =
                        format!("{length} of {size_bytes} bytes came, with another digest or length than was said");
                    return Err(ErrorCode::Damaged.error(what).into());
                }
                file.set_len(length).map_err(failed)?;
                return file.sync_all().map_err(failed);
            }
        }
        if length > size_bytes {
            return Err(ApiError::invalid(format!("more than the {size_bytes} bytes of the header came")).into());
        }
    }
    Err(ErrorCode::Unavailable.error("the sender broke off").into())
}

/// Checks the free space, because filling the host's disk would stall the guests that run here.
fn check_room(file: &Path, size_bytes: u64) -> Result<(), Status> {
    let dir = file.parent().unwrap_or(file);
    let found = statvfs(dir).map_err(|e| ErrorCode::Unavailable.error(format!("{}: {}", dir.display(), e.desc())))?;
    let free = found.blocks_available() * found.fragment_size();
    if size_bytes > free {
        return Err(ErrorCode::NoRoom.error(format!("the disk has {size_bytes} bytes, and {free} are free")).into());
    }
    Ok(())
}

#[cfg(test)]
mod tests;
