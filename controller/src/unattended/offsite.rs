//! The leader's work for the off-site store (ADR 0124). All of it follows from the state, so a new leader goes on where it is.

use std::{sync::Arc, time::Duration};

use anyhow::Result;
use model::{
    Command, FileNews, Offsite, OffsiteCommand, OffsiteNews, OffsiteProblem, State, Timestamp, moment::moment_text,
    setting,
};
use offsite::File;
use tokio::time::{Instant, sleep};

use crate::core::Core;

mod drill;
mod locks;
mod points;
mod transfers;

const TICK: Duration = Duration::from_millis(500);
/// Enough for a request's URL and the server's message.
const MAX_PROBLEM_CHARS: usize = 700;

/// The leader, for as long as the store's settings stay as they are.
struct Keeper<'a> {
    core: &'a Arc<Core>,
    url: String,
}

pub(super) async fn work(core: &Arc<Core>) {
    let config =
        || core.replica.read(|state| Some(state.offsite()?.config.clone())).filter(|_| core.must_be_real().is_ok());
    loop {
        sleep(TICK).await;
        let Some(first) = config() else { continue };
        // A new leader's state may lack the last entries of the former one.
        if core.linearize().await.is_err() {
            continue;
        }
        let keeper = Keeper { core, url: first.url.clone() };
        let stays = async {
            while config().as_ref() == Some(&first) {
                sleep(TICK).await;
            }
        };
        if keeper.read(State::is_practice) {
            tokio::select! { () = stays => {}, () = Box::pin(keeper.move_files()) => {} }
            continue;
        }
        tokio::select! {
            () = stays => {}
            () = Box::pin(keeper.move_files()) => {}
            () = Box::pin(keeper.write_points()) => {}
            () = Box::pin(keeper.sweep_often()) => {}
            () = Box::pin(keeper.drill_when_due()) => {}
            () = keeper.watch_the_time() => {}
        }
    }
}

impl Keeper<'_> {
    fn read<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        self.core.replica.read(look)
    }

    /// Looks at all images, and then pauses so that such looks take 1 % of a core at most.
    async fn scan<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        let began = Instant::now();
        let found = self.read(look);
        sleep((began.elapsed() * 100).min(20 * TICK)).await;
        found
    }

    fn row(&self) -> Offsite {
        self.read(|state| state.offsite().cloned().unwrap_or_default())
    }

    fn now(&self) -> Timestamp {
        self.core.replica.now()
    }

    /// The least time between two points. Pauses after failures follow it.
    fn interval(&self) -> Duration {
        Duration::from_millis(self.read(|state| state.setting(setting::OFFSITE_POINT)))
    }

    async fn note(&self, news: OffsiteNews) -> Result<()> {
        let command = Command::Offsite(OffsiteCommand::Note { url: self.url.clone(), news });
        let committed = self.core.replica.propose_as_leader(self.core.replica.leadership().term, command).await?;
        self.core.applied(committed.index).await?;
        Ok(committed.applied.map(drop)?)
    }

    /// News of a file that is gone meanwhile are dropped, and lost ones are found again.
    async fn note_file(&self, file: &File, news: FileNews) {
        let (digest, folder) = (file.blake3.parse().unwrap_or_default(), file.folder.clone());
        self.note(OffsiteNews::File { digest, folder, news }).await.ok();
    }

    /// Records a problem, or with an empty text its end.
    async fn set_problem(&self, problem: OffsiteProblem, text: String) {
        let text: String = text.chars().filter(|it| !it.is_control()).take(MAX_PROBLEM_CHARS).collect();
        if self.row().problems.get(&problem).map_or("", |it| it) != text {
            self.note(OffsiteNews::Problem(problem, text)).await.ok();
        }
    }

    /// Records how a piece of work has ended. Returns whether it was done.
    async fn judge(&self, problem: OffsiteProblem, outcome: Result<()>) -> bool {
        self.set_problem(problem, outcome.as_ref().err().map(|error| format!("{error:#}")).unwrap_or_default()).await;
        outcome.is_ok()
    }

    async fn watch_the_time(&self) {
        let mut backlog = model::offsite::Backlog::default();
        loop {
            let (now, due) = (self.now(), self.drill_due_at());
            let (lag, grace) = self.read(|state| (backlog.lag(state, now), state.setting(setting::OFFSITE_BEHIND)));
            self.set_problem(OffsiteProblem::Behind, lag).await;
            let overdue = (now.millis_since(due) > grace).then(|| format!("it was due at {}", moment_text(due.0)));
            self.set_problem(OffsiteProblem::DrillOverdue, overdue.unwrap_or_default()).await;
            sleep(TICK.max(self.interval() / 16)).await;
        }
    }
}

/// Returns an image's copy in the store.
fn file_of(state: &State, digest: model::Digest) -> Option<File> {
    Some(File::of(digest, state.images_with(digest).next()?.size_bytes, state.offsite_files().get(&digest)?))
}
