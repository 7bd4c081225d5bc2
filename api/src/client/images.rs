//! Uploads and downloads images as streams with progress reports, and retries when a controller is lost.
//!
//! Not here: the contents of an image. The caller knows format, size and digest before an import. An export returns the digest of
//! the written bytes, for the caller to compare.

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use model::{Digest, RequestId};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};

use super::{
    Client,
    retry::{Asked, FIRST_BACKOFF, LAST_BACKOFF, given_up, refused},
};
use crate::{
    error::{ApiError, ErrorCode},
    proto::{GetUploadRequest, Image, ImportImageHeader, ImportImageRequest, NamedRef, import_image_request::Part},
};

/// Bytes in one message of a stream; well below the 4 MiB that gRPC accepts.
const CHUNK_BYTES: usize = 512 << 10;
/// Smallest file whose upload is resumed. A smaller file is sent again from the start, because most of it fits into the network
/// buffers.
const MIN_RESUMED_BYTES: u64 = 8 << 20;
/// Chunks buffered between the disk and the wire.
const CHUNKS_AHEAD: usize = 4;
/// A stream that moves no byte for this long is broken. The time allows replicas to sync and verify the whole image before the last
/// response, up to 100 GiB at 1 GB/s.
const STALL: Duration = Duration::from_secs(120);

impl Client {
    /// Uploads `path`; `progress` is told how many bytes were sent. Continues an upload of the same name and bytes.
    ///
    /// # Errors
    /// When the file cannot be read, when it is refused, or when no controller took it before the deadline since the
    /// last byte that moved.
    pub async fn import_image(
        &self,
        id: RequestId,
        header: ImportImageHeader,
        path: &Path,
        progress: impl Fn(u64),
    ) -> Result<Image, ApiError> {
        let kept = AtomicU64::new(0);
        let (kept, header, progress) = (&kept, &header, &progress);
        let upload = |index: usize| async move {
            let offset = self.upload_offset(index, header).await?;
            kept.fetch_max(offset.unwrap_or(0), Ordering::Relaxed);
            self.upload(index, id, ImportImageHeader { offset, ..header.clone() }, path, progress).await
        };
        self.resuming(Asked::Change(id), kept, upload).await
    }

    /// Asks the controller for the offset at which to resume the upload. Returns `None` for a small file.
    async fn upload_offset(&self, endpoint: usize, header: &ImportImageHeader) -> Result<Option<u64>, ApiError> {
        if header.size_bytes < MIN_RESUMED_BYTES {
            return Ok(None);
        }
        let ImportImageHeader { tenant, name, digest, size_bytes, .. } = header.clone();
        let request = self.request(None, GetUploadRequest { tenant, name, digest, size_bytes }, STALL);
        Ok(Some(self.stub(endpoint).get_upload(request).await?.into_inner().offset))
    }

    /// Downloads into `path`, which is replaced when all bytes are there. Returns the digest of what was written.
    ///
    /// # Errors
    /// When the file cannot be written, when it is refused, or when no controller gave it before the deadline.
    pub async fn export_image(&self, image: NamedRef, path: &Path, progress: impl Fn(u64)) -> Result<Digest, ApiError> {
        let beside = path.with_extension("part");
        let download = |index: usize| self.download(index, image.clone(), &beside, &progress);
        // Remove the partial file: it is of no use, and may be what filled the disk.
        let removed = |_: &ApiError| drop(std::fs::remove_file(&beside));
        let digest = self.restarting(Asked::Read, download).await.inspect_err(removed)?;
        std::fs::rename(&beside, path).map_err(|e| local("write", path, &e))?;
        Ok(digest)
    }

    pub(super) async fn restarting<A, Fut>(&self, asked: Asked, attempt: impl Fn(usize) -> Fut) -> Result<A, ApiError>
    where
        Fut: Future<Output = Result<A, ApiError>>,
    {
        self.resuming(asked, &AtomicU64::new(0), attempt).await
    }

    /// Tries the controllers in turn. The deadline restarts whenever the transfer's progress, `kept`, has risen.
    pub(super) async fn resuming<A, Fut>(
        &self,
        asked: Asked,
        kept: &AtomicU64,
        attempt: impl Fn(usize) -> Fut,
    ) -> Result<A, ApiError>
    where
        Fut: Future<Output = Result<A, ApiError>>,
    {
        let first = self.shared.preferred.load(Ordering::Relaxed);
        let mut give_up = Instant::now() + self.deadline;
        let mut backoff = FIRST_BACKOFF;
        let mut perhaps_done = false;
        for index in first.. {
            let before = kept.load(Ordering::Relaxed);
            let error = match attempt(index).await {
                Ok(answer) => return Ok(answer),
                Err(error) if !error.is_retryable() => return Err(refused(error, perhaps_done, asked)),
                Err(error) => error,
            };
            if index == first || kept.load(Ordering::Relaxed) > before {
                give_up = Instant::now() + self.deadline;
            }
            perhaps_done |= error.is(ErrorCode::Timeout);
            if Instant::now() + backoff >= give_up {
                return Err(given_up(error, perhaps_done, asked));
            }
            sleep(backoff).await;
            backoff = (backoff * 2).min(LAST_BACKOFF);
        }
        unreachable!("the loop ends by the deadline")
    }

    async fn upload(
        &self,
        endpoint: usize,
        id: RequestId,
        header: ImportImageHeader,
        path: &Path,
        progress: &impl Fn(u64),
    ) -> Result<Image, ApiError> {
        let mut file = File::open(path).map_err(|e| local("read", path, &e))?;
        let offset = file.seek(SeekFrom::Start(header.offset())).map_err(|e| local("read", path, &e))?;
        let (queue, messages) = mpsc::channel(CHUNKS_AHEAD);
        let sent = Arc::new(AtomicU64::new(offset));
        let counter = sent.clone();
        let reader = tokio::task::spawn_blocking(move || send_file(file, header, &queue, &counter));
        let mut request = Request::new(ReceiverStream::new(messages));
        self.authorize(request.metadata_mut(), Some(id));
        let mut stub = self.stub(endpoint);
        let answer = watched(&sent, progress, stub.import_image(request)).await;
        // The reader ends by itself: its queue is closed, or everything was read.
        let read = reader.await.map_err(|e| ApiError::internal(e.to_string()))?;
        read.map_err(|e| local("read", path, &e))?;
        answer.map(tonic::Response::into_inner)
    }

    async fn download(
        &self,
        endpoint: usize,
        image: NamedRef,
        path: &Path,
        progress: &impl Fn(u64),
    ) -> Result<Digest, ApiError> {
        let mut file = File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(path)
            .map_err(|e| local("write", path, &e))?;
        let mut request = Request::new(image);
        self.authorize(request.metadata_mut(), None);
        let mut stub = self.stub(endpoint);
        let stalled = |_| ErrorCode::Unavailable.error("the stream of the image stopped");
        let opened = tokio::time::timeout(STALL, stub.export_image(request)).await.map_err(stalled)??;
        let mut stream = opened.into_inner();
        let (mut hasher, mut received) = (blake3::Hasher::new(), 0);
        while let Some(chunk) = tokio::time::timeout(STALL, stream.message()).await.map_err(stalled)?? {
            hasher.update(&chunk.data);
            file.write_all(&chunk.data).map_err(|e| local("write", path, &e))?;
            durable::write_behind(&file, received, chunk.data.len());
            received += chunk.data.len() as u64;
            progress(received);
        }
        file.sync_all().map_err(|e| local("write", path, &e))?;
        Ok(Digest(*hasher.finalize().as_bytes()))
    }
}

/// Waits for the answer, reports the progress meanwhile, and gives up when nothing moves.
async fn watched<A>(
    sent: &AtomicU64,
    progress: &impl Fn(u64),
    answer: impl Future<Output = Result<A, Status>>,
) -> Result<A, ApiError> {
    tokio::pin!(answer);
    // Report progress ten times a second, which is as fast as a person can follow.
    let mut tick = tokio::time::interval(Duration::from_millis(100));
    let (mut last, mut moved_at) = (0, Instant::now());
    loop {
        tokio::select! {
            answer = &mut answer => {
                progress(sent.load(Ordering::Relaxed));
                return answer.map_err(ApiError::from);
            }
            _ = tick.tick() => {
                let now = sent.load(Ordering::Relaxed);
                progress(now);
                if now != last {
                    (last, moved_at) = (now, Instant::now());
                }
                if moved_at.elapsed() > STALL {
                    return Err(ApiError::timeout("the stream of the image stopped"));
                }
            }
        }
    }
}

/// Sends header and bytes to the queue. Returns without an error when the other end is gone.
fn send_file(
    mut file: File,
    header: ImportImageHeader,
    queue: &mpsc::Sender<ImportImageRequest>,
    sent: &AtomicU64,
) -> io::Result<()> {
    let mut part = Part::Header(header);
    loop {
        if queue.blocking_send(ImportImageRequest { part: Some(part) }).is_err() {
            return Ok(());
        }
        let mut chunk = vec![0; CHUNK_BYTES];
        let mut filled = 0;
        while filled < chunk.len() {
            match file.read(&mut chunk[filled..]) {
                Ok(0) => break,
                Ok(more) => filled += more,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        if filled == 0 {
            return Ok(());
        }
        chunk.truncate(filled);
        sent.fetch_add(filled as u64, Ordering::Relaxed);
        part = Part::Data(Bytes::from(chunk));
    }
}

pub(super) fn local(verb: &str, path: &Path, error: &io::Error) -> ApiError {
    ErrorCode::Failed.error(format!("cannot {verb} {}: {error}", path.display()))
}
