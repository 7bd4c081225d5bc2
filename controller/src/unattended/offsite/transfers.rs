//! Has hosts upload what the store lacks, and download what only it has.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context, Result, bail};
use api::error::ApiError;
use futures::{StreamExt, stream::FuturesUnordered};
use model::{
    Command, Digest, FileNews, ImageCommand, ImageId, NodeId, OffsiteNews, OffsiteProblem, OffsiteStage, State,
    moment::moment_text,
};
use offsite::{Damage, File, Order, Progress, Work};
use tokio::time::{Instant, sleep, timeout};

use super::{Keeper, TICK, file_of};
use crate::core::offsite::Opened;

/// Transfers share the site's link, so more at once would only delay the first. A host does one at a time.
const UPLOADS: usize = 4;
const DOWNLOADS: usize = 8;
/// A host answers each second.
const SILENCE: Duration = Duration::from_secs(30);
/// The time between two log entries about one transfer's progress.
const PROGRESS: Duration = Duration::from_secs(20);

#[derive(Clone, Copy)]
struct Job {
    image: ImageId,
    digest: Digest,
    node: NodeId,
    is_upload: bool,
}

#[derive(Default)]
struct Jobs {
    running: Vec<Job>,
    /// How often a file has failed, and when it is tried again.
    failed: BTreeMap<Digest, (usize, Instant)>,
}

impl Keeper<'_> {
    pub(super) async fn move_files(&self) {
        let (mut jobs, mut transfers) = (Jobs::default(), FuturesUnordered::new());
        loop {
            let (began, before, now) = (Instant::now(), jobs.running.len(), self.now());
            self.read(|state| self.plan(state, now, &mut jobs));
            let pause = (began.elapsed() * 100).clamp(TICK, 20 * TICK);
            for job in jobs.running[before..].iter().copied() {
                transfers.push(async move { (job, self.run(job).await) });
            }
            if jobs.failed.is_empty() && jobs.running.is_empty() {
                self.set_problem(OffsiteProblem::Transfers, String::new()).await;
            }
            let (job, outcome) =
                tokio::select! { Some(ended) = transfers.next() => ended, () = sleep(pause) => continue };
            jobs.running.retain(|it| it.digest != job.digest);
            let failures = jobs.failed.remove(&job.digest).map_or(1, |it| it.0 + 1);
            let Err(error) = outcome else {
                if jobs.failed.is_empty() {
                    self.set_problem(OffsiteProblem::Transfers, String::new()).await;
                }
                continue;
            };
            let text = self.read(|state| {
                format!("{} on {}: {error:#}", job.image, state.nodes().get(&job.node).map_or("", |it| &it.name))
            });
            tracing::warn!(%text, "a transfer of the off-site store has failed");
            jobs.failed
                .insert(job.digest, (failures, Instant::now() + self.interval().min(TICK * (1 << failures.min(12)))));
            if failures > 1 && !self.row().problems.contains_key(&OffsiteProblem::Transfers) {
                self.set_problem(OffsiteProblem::Transfers, text).await;
            }
        }
    }

    fn plan(&self, state: &State, now: model::Timestamp, jobs: &mut Jobs) {
        let most_uploads = if state.offsite().is_some_and(|it| it.config.bytes_per_second > 0) { 1 } else { UPLOADS };
        let mut downloads = state.offsite_downloads(now);
        let uploads = state.offsite_uploads();
        let open: std::collections::BTreeSet<_> =
            downloads.iter().map(|it| it.0).chain(uploads.iter().copied()).map(|it| it.digest).collect();
        jobs.failed.retain(|digest, _| open.contains(digest));
        if downloads.iter().any(|(image, is_urgent)| *is_urgent && !jobs.failed.contains_key(&image.digest)) {
            downloads.retain(|(_, is_urgent)| *is_urgent);
        }
        let all = downloads.into_iter().map(|(image, is_urgent)| (image, Some(is_urgent)));
        for (image, download) in all.chain(uploads.into_iter().map(|image| (image, None))) {
            let (digest, is_upload, failed) = (image.digest, download.is_none(), jobs.failed.get(&image.digest));
            let is_full = jobs.running.iter().filter(|it| it.is_upload == is_upload).count()
                >= if is_upload { most_uploads } else { DOWNLOADS };
            if is_full
                || jobs.running.iter().any(|it| it.digest == digest)
                || failed.is_some_and(|it| it.1 > Instant::now())
            {
                continue;
            }
            let mut hosts: Vec<NodeId> = match download {
                None => state.holders_of(image).collect(),
                Some(is_urgent) => {
                    self.core.with_telemetry(|telemetry| state.download_hosts(telemetry, image, is_urgent))
                }
            };
            hosts.retain(|node| jobs.running.iter().all(|it| (it.node, it.is_upload) != (*node, is_upload)));
            // Each failure gives another host its turn.
            let node = hosts.get(failed.map_or(0, |it| it.0) % hosts.len().max(1));
            jobs.running.extend(node.map(|node| Job { image: image.id, digest, node: *node, is_upload }));
        }
    }

    async fn run(&self, Job { image, digest, node, is_upload }: Job) -> Result<()> {
        let opened = self.core.open_offsite().await?;
        if is_upload
            && self
                .read(|state| state.offsite_files().get(&digest).is_none_or(|it| it.stage != OffsiteStage::Uploading))
        {
            let sealed_key = self.core.seal(offsite::new_key().as_bytes()).await?;
            self.note(OffsiteNews::Begun { digest, unique: offsite::unique(), sealed_key }).await?;
        }
        let Some(file) = self.read(|state| file_of(state, digest)) else { return Ok(()) };
        let work = if is_upload { self.upload_work(&opened, digest, &file).await? } else { Work::Download };
        let done = self.transfer(&opened, node, &file, work).await?;
        if is_upload {
            self.note_file(&file, FileNews::Stored(done.recorded())).await;
            return Ok(());
        }
        let lacks = |it: &&model::Image| it.id == image || it.keepers().next().is_none();
        for image in self.read(|state| state.images_with(digest).filter(lacks).map(|it| it.id).collect::<Vec<_>>()) {
            crate::unattended::propose(self.core, Command::Image(ImageCommand::AddReplica { image, node })).await;
        }
        Ok(())
    }

    async fn upload_work(&self, opened: &Opened, digest: Digest, file: &File) -> Result<Work> {
        let lock = opened.config.locked_until(opened.lock_clock().await?);
        // The record is by the cloud's time, which may be ahead.
        if self.read(|state| state.offsite_files().get(&digest).is_some_and(|it| it.locked_until > lock)) {
            self.note_file(file, FileNews::Locked(lock)).await;
        }
        Ok(Work::Upload { lock: lock.0, bytes_per_second: opened.config.bytes_per_second })
    }

    /// A living site deletes the points that a practice reads. That is no damage.
    async fn explain_damage(&self, opened: &Opened, why: String) -> Result<String> {
        let Some(point) = self.row().restored_from.filter(|_| self.read(State::is_practice)) else { return Ok(why) };
        let times = opened.store.point_times().await?;
        Ok(match times.last().filter(|_| !times.contains(&point.0)) {
            Some(newest) => format!(
                "the site has deleted the restore point of {} meanwhile; practise again with its newest, of {}",
                moment_text(point.0),
                moment_text(*newest)
            ),
            None => why,
        })
    }

    /// Has a host do the work, and records the damage that it finds.
    pub(super) async fn transfer(&self, opened: &Opened, node: NodeId, file: &File, work: Work) -> Result<File> {
        let bases = self.read(|state| if let Work::Upload { .. } = work { bases_of(state, file) } else { Vec::new() });
        let bases = bases.into_iter().filter_map(|it| it.open_key(&opened.keys).ok().map(|key| (it, key))).collect();
        let order =
            Order { access: opened.access.clone(), key: file.open_key(&opened.keys)?, file: file.clone(), work, bases };
        let silent = "the host does not answer";
        let mut answers = timeout(SILENCE, self.core.order_transfer(node, &order)).await.ok().context(silent)??;
        let (mut told, digest) = ((Instant::now(), 0), file.blake3.parse().unwrap_or_default());
        loop {
            let answer = timeout(SILENCE, answers.message())
                .await
                .ok()
                .context(silent)?
                .map_err(ApiError::from)?
                .context(silent)?;
            match serde_json::from_slice(&answer.data)? {
                Progress::Moved(bytes) if bytes != told.1 && told.0.elapsed() > PROGRESS => {
                    anyhow::ensure!(
                        self.read(|state| state.offsite_files().contains(&digest)),
                        "it was deleted meanwhile"
                    );
                    self.note_file(file, FileNews::Moved(bytes)).await;
                    told = (Instant::now(), bytes);
                }
                Progress::Moved(_) => {}
                Progress::Done(file) => return Ok(file),
                Progress::Failed(why) => bail!(why),
                Progress::Damaged(why) => {
                    let why = self.explain_damage(opened, why).await?;
                    self.note_file(file, FileNews::Damaged(why.clone())).await;
                    bail!(Damage(why));
                }
            }
        }
    }
}

/// Lists the files whose pieces an upload may reuse. Only the folders in its own row are safe from sweeps.
fn bases_of(state: &State, file: &File) -> Vec<File> {
    let bases = state.offsite_bases(file.blake3.parse().unwrap_or_default()).into_iter();
    let bases = bases.filter(|(_, row)| row.folders().all(|it| file.folders.contains_key(it)));
    bases.filter_map(|(digest, _)| file_of(state, digest)).collect()
}
