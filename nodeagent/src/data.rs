//! The data server, used by controllers and other agents. It sends and receives image bytes, serves guests' consoles,
//! quarantined disks and the files in backups, and accepts guests that migrate from another host.
//!
//! Callers need a controller or node certificate of this cloud. Deliberately not here: deciding who may have which image; a
//! controller has requested the transfer.

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use api::{
    error::{ApiError, ErrorCode},
    probe,
    proto::{
        AskCephReply, AskCephRequest, CephKeys, Chunk, ConsoleLogReply, DescribeArrivalReply, DescribeArrivalRequest,
        DescribeGuestRequest, Done, GetImageBytesRequest, Guest, GuestConsoleLogRequest, IdentifyReply,
        IdentifyRequest, JoinPipelineReply, JoinPipelineRequest, ListPoolImagesReply, ListPoolImagesRequest,
        ListQuarantineReply, ListQuarantineRequest, ProbeReply, ProbeRequest, PruneSnapshotsReply,
        PruneSnapshotsRequest, PutImageRequest, QuarantineRef, ReadBackupReply, ReadBackupRequest, ReadCephKeysRequest,
        ReadConsoleReply, ReadConsoleRequest, RebootHostRequest, RelayRequest, RunStepReply, RunStepRequest, SaveReply,
        SendDiskRequest, SetGuestPasswordRequest, UploadKey, UploadOffset, WriteConsoleRequest,
        node_data_server::NodeData, put_image_request::Part,
    },
    share::{Slot, Slots},
    transfer_budget::{Outflow, TransferBudget, outflow},
};
use futures::{Stream, StreamExt};
use model::{ControllerId, Digest, VmId};
use storage::images::{Begun, ImageError};
use tokio::{runtime::Handle, sync::Semaphore, task::spawn_blocking, time::timeout};
use tonic::{Request, Response, Status, Streaming};

use crate::{
    host::Host,
    images::{CHUNK_BYTES, CHUNKS_UNDER_WAY, IDLE_TIMEOUT, TransferError, begin, finish, pipeline, receive},
    relay, shutdown,
};

use access::Access;
/// Runs the process that `backup_files` starts.
pub use diskfiles::reader::main as read_backup;
use pool_images::PoolImages;
use salvage::Salvage;

mod access;
mod backup_files;
mod offsite;
pub(crate) mod pool_images;
mod run_step;
mod salvage;
mod screen;

/// Limits concurrent transfers for users. Each holds 2 MB of chunks, and a disk serves few readers better than many.
const MAX_FOR_PEOPLE: usize = 32;
/// Limits one tenant's concurrent transfers to a quarter of `MAX_FOR_PEOPLE`. That is enough for the tenant's tools.
const MAX_FOR_A_TENANT: usize = 8;
/// Limits transfers to other hosts, which fetch images for new machines. They never wait for people's transfers.
const MAX_FOR_HOSTS: usize = 16;
/// Limits the readers of backups, each of which may take a core and 512 MiB.
const MAX_READERS: usize = 6;
/// Limits one tenant's readers. It can browse while it exports two backups, and leaves half to the others.
const MAX_READERS_FOR_A_TENANT: usize = 3;
/// Limits concurrent probes to one per controller of the largest quorum. With more, a host could be misused to scan other hosts.
const MAX_PROBES: usize = 8;
/// Limits how much of a console log one call returns. It is enough for a person to read, and fits in one gRPC message.
const MAX_CONSOLE_BYTES: u32 = 1 << 20;
/// Limits `host:port`: a DNS name has at most 253 bytes.
const MAX_ADDRESS_BYTES: usize = 260;

pub struct DataService {
    host: Arc<Host>,
    access: Access,
    salvage: Salvage,
    pool_images: PoolImages,
    for_people: Slots<String>,
    for_hosts: Slots<()>,
    readers: Slots<String>,
    probing: Semaphore,
}

impl DataService {
    pub fn new(host: Arc<Host>) -> Self {
        Self {
            access: Access::new(host.hypervisor.clone()),
            salvage: Salvage::new(host.clone()),
            pool_images: PoolImages::new(host.clone()),
            host,
            for_people: Slots::new(MAX_FOR_PEOPLE, MAX_FOR_A_TENANT),
            for_hosts: Slots::new(MAX_FOR_HOSTS, MAX_FOR_HOSTS),
            readers: Slots::new(MAX_READERS, MAX_READERS_FOR_A_TENANT),
            probing: Semaphore::new(MAX_PROBES),
        }
    }

    /// `share` names a tenant, or the operators.
    fn slot_for_people(&self, share: String) -> Result<Slot<String>, Status> {
        let busy = || {
            let each = format!("{MAX_FOR_A_TENANT} are allowed a tenant, {MAX_FOR_PEOPLE} in all");
            ApiError::overloaded(format!("this host has no place for another transfer of {share}: {each}"))
        };
        Ok(self.for_people.take(share.clone()).ok_or_else(busy)?)
    }

    fn slot_for_a_host(&self) -> Result<Slot<()>, Status> {
        let busy = || ApiError::overloaded(format!("this host serves {MAX_FOR_HOSTS} others already"));
        Ok(self.for_hosts.take(()).ok_or_else(busy)?)
    }
}

#[tonic::async_trait]
impl NodeData for DataService {
    async fn put_image(&self, request: Request<Streaming<PutImageRequest>>) -> Result<Response<Done>, Status> {
        self.host.trust.controller(&request)?;
        let mut stream = request.into_inner();
        let first = timeout(IDLE_TIMEOUT, stream.message())
            .await
            .map_err(|_| Status::deadline_exceeded("no header came"))??;
        let Some(PutImageRequest { part: Some(Part::Header(header)) }) = first else {
            return Err(ApiError::invalid("the first message must be the header").into());
        };
        let _slot = self.slot_for_people(header.share)?;
        let digest = parse_digest(&header.digest)?;
        let begun = if header.key.is_empty() {
            begin(&self.host.images, digest, header.size_bytes).await.map_err(refusal)?
        } else {
            let (store, key) = (self.host.images.clone(), parse_digest(&header.key)?);
            let open = move || store.continue_upload(key, digest, header.size_bytes, header.offset, header.generation);
            let opened = spawn_blocking(open).await.map_err(|_| refusal(TransferError::Cancelled))?;
            Begun::Writing(opened.map_err(|error| refusal(error.into()))?)
        };
        let incoming = match begun {
            Begun::Held(_) => {
                listen(stream, || self.host.images.touch(digest)).await?;
                self.host.images.uploaded(digest, header.generation);
                return Ok(Response::new(Done {}));
            }
            Begun::Writing(incoming) => incoming,
        };
        let chunks = stream.map(|message| match message?.part {
            Some(Part::Data(bytes)) => Ok(bytes),
            _ => Err(ApiError::invalid("only data may follow the header").into()),
        });
        let (incoming, outcome) =
            receive(incoming, Box::pin(chunks), TransferBudget::default(), |_| {}).await.map_err(refusal)?;
        outcome?;
        finish(incoming).await.map_err(refusal)?;
        self.host.images.uploaded(digest, header.generation);
        tracing::info!(%digest, bytes = header.size_bytes, "an image was stored");
        Ok(Response::new(Done {}))
    }

    async fn get_upload_offset(&self, request: Request<UploadKey>) -> Result<Response<UploadOffset>, Status> {
        self.host.trust.controller(&request)?;
        Ok(Response::new(UploadOffset {
            offset: self.host.images.upload_offset(parse_digest(&request.get_ref().key)?),
        }))
    }

    async fn join_pipeline(
        &self,
        request: Request<JoinPipelineRequest>,
    ) -> Result<Response<JoinPipelineReply>, Status> {
        let caller = self.host.trust.caller(&request)?;
        let JoinPipelineRequest { digest, address } = request.into_inner();
        if address.len() > MAX_ADDRESS_BYTES {
            return Err(ApiError::invalid(format!("address must have at most {MAX_ADDRESS_BYTES} bytes")).into());
        }
        Ok(Response::new(JoinPipelineReply {
            ahead: self.host.pipelines.admit(parse_digest(&digest)?, caller, address),
        }))
    }

    type GetImageBytesStream = Pin<Box<dyn Stream<Item = Result<Chunk, Status>> + Send>>;

    async fn get_image_bytes(
        &self,
        request: Request<GetImageBytesRequest>,
    ) -> Result<Response<Self::GetImageBytesStream>, Status> {
        let caller = self.host.trust.caller(&request)?;
        let GetImageBytesRequest { digest, offset, share } = request.into_inner();
        let (for_people, for_a_host) = match caller.parse::<ControllerId>() {
            Ok(_) => (Some(self.slot_for_people(share)?), None),
            Err(()) => (None, Some(self.slot_for_a_host()?)),
        };
        let digest = parse_digest(&digest)?;
        // Checks for a running fetch before opening the store: if the fetch ends in between, the store has the image. Only hosts
        // are served from a running fetch, not users.
        let fetch = self.host.pipelines.offered(digest).filter(|_| for_a_host.is_some());
        let in_bucket = self.host.buckets.with(digest);
        let (store, slots) = (self.host.images.clone(), (for_people, for_a_host));
        let opened = spawn_blocking(move || store.read(digest)).await.map_err(|_| refusal(TransferError::Cancelled))?;
        let (out, chunks) = outflow(CHUNKS_UNDER_WAY);
        match (opened, fetch, in_bucket) {
            (Ok((_, size)), ..) if offset > size => {
                return Err(ApiError::invalid(format!("the image has {size} bytes, none at {offset}")).into());
            }
            (Ok((file, _)), ..) => spawn_blocking(move || {
                let _slots = slots;
                send(file, offset, out, &Handle::current());
            }),
            (Err(_), Some(fetch), _) => {
                let store = self.host.images.clone();
                spawn_blocking(move || {
                    let _slots = slots;
                    pipeline::pass_on(&store, digest, fetch, offset, out);
                })
            }
            (Err(_), None, Some((bucket, size))) => {
                let objects = Box::pin(bucket.read(digest, size, offset));
                tokio::spawn(async move {
                    let _slots = slots;
                    forward(objects, out).await;
                })
            }
            (Err(error), None, None) => return Err(refusal(error.into())),
        };
        Ok(Response::new(Box::pin(chunks)))
    }

    type ReadBackupStream = Pin<Box<dyn Stream<Item = Result<ReadBackupReply, Status>> + Send>>;

    async fn read_backup(
        &self,
        request: Request<ReadBackupRequest>,
    ) -> Result<Response<Self::ReadBackupStream>, Status> {
        self.host.trust.controller(&request)?;
        let request = request.into_inner();
        let each = format!("{MAX_READERS_FOR_A_TENANT} are allowed a tenant, {MAX_READERS} in all");
        let busy = || ApiError::overloaded(format!("this host has no place for another reader of a backup: {each}"));
        let slot = self.readers.take(request.share.clone()).ok_or_else(busy)?;
        let (out, replies) = outflow(CHUNKS_UNDER_WAY);
        tokio::spawn(backup_files::serve(self.host.clone(), request, slot, out));
        Ok(Response::new(Box::pin(replies)))
    }

    async fn guest_console_log(
        &self,
        request: Request<GuestConsoleLogRequest>,
    ) -> Result<Response<ConsoleLogReply>, Status> {
        self.host.trust.controller(&request)?;
        let request = request.into_inner();
        let vm = parse_vm(&request.vm)?;
        let max_bytes = request.max_bytes.min(MAX_CONSOLE_BYTES) as usize;
        let hypervisor = self.host.hypervisor.clone();
        let log = spawn_blocking(move || hypervisor.console_log(vm, max_bytes)).await;
        match log {
            Ok(Ok(log)) => Ok(Response::new(ConsoleLogReply { log: log.into() })),
            Ok(Err(error)) => Err(ErrorCode::Unavailable.error(error.to_string()).into()),
            Err(_) => Err(refusal(TransferError::Cancelled)),
        }
    }

    async fn read_console(&self, request: Request<ReadConsoleRequest>) -> Result<Response<ReadConsoleReply>, Status> {
        self.host.trust.controller(&request)?;
        Ok(Response::new(self.access.read_console(request.into_inner()).await?))
    }

    async fn write_console(&self, request: Request<WriteConsoleRequest>) -> Result<Response<Done>, Status> {
        self.host.trust.controller(&request)?;
        Ok(Response::new(self.access.write_console(request.into_inner()).await?))
    }

    type ConnectScreenStream = screen::Output;

    async fn connect_screen(&self, request: Request<screen::Input>) -> Result<Response<screen::Output>, Status> {
        self.host.trust.controller(&request)?;
        screen::connect(&self.access, request.into_inner()).await.map(Response::new)
    }

    async fn describe_guest(&self, request: Request<DescribeGuestRequest>) -> Result<Response<Guest>, Status> {
        self.host.trust.controller(&request)?;
        Ok(Response::new(self.access.describe(request.into_inner()).await?))
    }

    async fn set_guest_password(&self, request: Request<SetGuestPasswordRequest>) -> Result<Response<Done>, Status> {
        self.host.trust.controller(&request)?;
        Ok(Response::new(self.access.set_password(request.into_inner()).await?))
    }

    async fn director_report(
        &self,
        request: Request<GuestConsoleLogRequest>,
    ) -> Result<Response<ConsoleLogReply>, Status> {
        self.host.trust.controller(&request)?;
        let vm = parse_vm(&request.into_inner().vm)?;
        let table = self.host.view.director(vm).unwrap_or_default();
        Ok(Response::new(ConsoleLogReply { log: table.into_bytes().into() }))
    }

    async fn list_quarantine(
        &self,
        request: Request<ListQuarantineRequest>,
    ) -> Result<Response<ListQuarantineReply>, Status> {
        self.host.trust.controller(&request)?;
        Ok(Response::new(self.salvage.list().await?))
    }

    async fn save_quarantined(&self, request: Request<QuarantineRef>) -> Result<Response<SaveReply>, Status> {
        self.host.trust.controller(&request)?;
        Ok(Response::new(self.salvage.save(&request.into_inner().name)?))
    }

    async fn delete_quarantined(&self, request: Request<QuarantineRef>) -> Result<Response<Done>, Status> {
        self.host.trust.controller(&request)?;
        self.salvage.delete(request.into_inner().name).await?;
        Ok(Response::new(Done {}))
    }

    async fn list_pool_images(
        &self,
        request: Request<ListPoolImagesRequest>,
    ) -> Result<Response<ListPoolImagesReply>, Status> {
        self.host.trust.controller(&request)?;
        Ok(Response::new(self.pool_images.list(request.into_inner()).await?))
    }

    async fn read_foreign_file(
        &self,
        request: Request<api::proto::ReadForeignFileRequest>,
    ) -> Result<Response<api::proto::ForeignFile>, Status> {
        self.host.trust.controller(&request)?;
        Ok(Response::new(self.pool_images.read_foreign(request.into_inner()).await?))
    }

    async fn try_export(
        &self,
        request: Request<api::proto::TryExportRequest>,
    ) -> Result<Response<api::proto::TryExportReply>, Status> {
        self.host.trust.controller(&request)?;
        Ok(Response::new(pool_images::try_export(&self.host, request.into_inner()).await?))
    }

    async fn identify(&self, request: Request<IdentifyRequest>) -> Result<Response<IdentifyReply>, Status> {
        self.host.trust.controller(&request)?;
        let IdentifyRequest { nonce, from } = request.into_inner();
        Ok(Response::new(IdentifyReply { is_caller: self.host.view.attachment.identify(nonce, from) }))
    }

    async fn probe(&self, request: Request<ProbeRequest>) -> Result<Response<ProbeReply>, Status> {
        self.host.trust.controller(&request)?;
        let address = request.into_inner().address;
        let busy = |_| ApiError::overloaded(format!("this host has {MAX_PROBES} probes under way already"));
        let _probe = self.probing.try_acquire().map_err(busy)?;
        Ok(Response::new(ProbeReply { reason: probe::reach(&address).await.err().unwrap_or_default() }))
    }

    async fn describe_arrival(
        &self,
        request: Request<DescribeArrivalRequest>,
    ) -> Result<Response<DescribeArrivalReply>, Status> {
        relay::describe(&self.host, &request).await.map(Response::new)
    }

    type RelayStream = relay::RelayStream;

    async fn relay(&self, request: Request<Streaming<RelayRequest>>) -> Result<Response<Self::RelayStream>, Status> {
        relay::serve(&self.host, request).await.map(Response::new)
    }

    async fn send_disk(&self, request: Request<Streaming<SendDiskRequest>>) -> Result<Response<Done>, Status> {
        relay::disk::receive(&self.host, request).await.map(Response::new)
    }

    async fn take_run_step(&self, request: Request<RunStepRequest>) -> Result<Response<RunStepReply>, Status> {
        self.host.trust.controller(&request)?;
        Ok(Response::new(run_step::take(self.host.clone(), request.into_inner()).await?))
    }

    type TransferOffsiteStream = Self::GetImageBytesStream;

    async fn transfer_offsite(&self, request: Request<Chunk>) -> Result<Response<Self::TransferOffsiteStream>, Status> {
        self.host.trust.controller(&request)?;
        let order = serde_json::from_slice(&request.get_ref().data)
            .map_err(|_| ApiError::invalid("the order cannot be read"))?;
        Ok(Response::new(Box::pin(offsite::transfer(self.host.clone(), order))))
    }

    async fn ask_ceph(&self, request: Request<AskCephRequest>) -> Result<Response<AskCephReply>, Status> {
        self.host.trust.controller(&request)?;
        Ok(Response::new(self.pool_images.ask(request.into_inner()).await?))
    }

    async fn prune_snapshots(
        &self,
        request: Request<PruneSnapshotsRequest>,
    ) -> Result<Response<PruneSnapshotsReply>, Status> {
        self.host.trust.controller(&request)?;
        Ok(Response::new(self.pool_images.prune(request.into_inner()).await?))
    }

    async fn read_ceph_keys(&self, request: Request<ReadCephKeysRequest>) -> Result<Response<CephKeys>, Status> {
        self.host.trust.controller(&request)?;
        let data = self.host.data.clone();
        let keys = spawn_blocking(move || crate::pool::managed::keys(&data, request.get_ref())).await.ok().flatten();
        Ok(Response::new(keys.ok_or_else(|| ApiError::not_found("this host does not have those keys"))?))
    }

    async fn stop_guests(
        &self,
        request: Request<api::proto::StopGuestsRequest>,
    ) -> Result<Response<api::proto::StopGuestsReply>, Status> {
        self.host.trust.controller(&request)?;
        Ok(Response::new(shutdown::room::stop_guests(&self.host, request.into_inner()).await?))
    }

    async fn power_off_host(&self, request: Request<Done>) -> Result<Response<Done>, Status> {
        self.host.trust.controller(&request)?;
        shutdown::room::power_off(&self.host)?;
        Ok(Response::new(Done {}))
    }

    async fn reboot_host(&self, request: Request<RebootHostRequest>) -> Result<Response<Done>, Status> {
        self.host.trust.controller(&request)?;
        let grace = Duration::from_millis(request.into_inner().grace_millis);
        shutdown::reboot(&self.host, grace).await?;
        Ok(Response::new(Done {}))
    }
}

/// Reads an upload to its end though the image is here already: other hosts may still need the bytes. Calls `used`
/// meanwhile, so that the image is kept.
async fn listen(mut stream: Streaming<PutImageRequest>, used: impl Fn()) -> Result<(), Status> {
    let mut budget = TransferBudget::default();
    while let Some(message) = budget.wait(stream.message()).await.map_err(ApiError::from)?? {
        if let Some(Part::Data(bytes)) = message.part {
            budget.moved(bytes.len());
        }
        used();
    }
    Ok(())
}

/// Sends the file from `offset` to its end, or until the receiver wants no more. Blocks.
fn send(mut file: File, offset: u64, mut out: Outflow<Chunk>, wait: &Handle) {
    let failed = |error: io::Error| Status::from(ApiError::internal(error.to_string()));
    if let Err(error) = file.seek(SeekFrom::Start(offset)) {
        return out.fail(failed(error));
    }
    loop {
        let mut data = Vec::with_capacity(CHUNK_BYTES);
        match file.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut data) {
            Ok(0) => return,
            Ok(bytes) => match wait.block_on(out.send(Chunk { data: data.into() }, bytes)) {
                Some(more) => out = more,
                None => return,
            },
            Err(error) => return out.fail(failed(error)),
        }
    }
}

/// Sends the chunks until they end, or the receiver wants no more.
async fn forward(mut chunks: impl Stream<Item = Result<bytes::Bytes, Status>> + Unpin, mut out: Outflow<Chunk>) {
    while let Some(chunk) = chunks.next().await {
        let (length, data) = match chunk {
            Ok(data) => (data.len(), data),
            Err(status) => return out.fail(status),
        };
        let Some(more) = out.send(Chunk { data }, length).await else { return };
        out = more;
    }
}

fn parse_vm(text: &str) -> Result<VmId, ApiError> {
    text.parse().map_err(|()| ApiError::invalid("vm must be an id such as vm-17"))
}

fn parse_digest(text: &str) -> Result<Digest, Status> {
    text.parse().map_err(|()| ApiError::invalid("digest must be 64 hexadecimal digits").into())
}

fn refusal(error: TransferError) -> Status {
    let code = match &error {
        TransferError::Store(ImageError::Missing(_)) => ErrorCode::NotFound,
        TransferError::Store(ImageError::NoRoom { .. }) => ErrorCode::NoRoom,
        TransferError::Store(ImageError::Busy(_)) | TransferError::Overloaded(_) => ErrorCode::Overloaded,
        TransferError::Store(ImageError::Length { .. } | ImageError::Damaged { .. }) => ErrorCode::InvalidArgument,
        TransferError::Store(ImageError::Io { .. }) | TransferError::Cancelled => ErrorCode::Internal,
        TransferError::Store(ImageError::Gap { .. }) | TransferError::NoSource | TransferError::Sources(_) => {
            ErrorCode::Unavailable
        }
    };
    code.error(error.to_string()).into()
}
