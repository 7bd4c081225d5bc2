//! Notices that the quorum has gone back to an older state, and halts it (ADR 0118).
//!
//! Raft assumes that no disk goes back. If a majority's do, a leader lacks committed entries, and gives their ids out again. The
//! proof is a committed entry that somebody remembers and the log does not have. It is kept beside the log, which it puts in doubt,
//! and passed on in reports. Only a rebuilding ends it.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::OnceLock,
    time::Duration,
};

use api::session::Mark;
use model::{CloudCommand, Command, ControllerId, NodeState, State};
use openraft::raft::AppendEntriesRequest;
use tokio::{sync::watch, time::timeout_at};

use crate::{
    core::Core,
    dialect::{LogId, TypeConfig},
    error::ReadError,
    status::Report,
};

/// The file with the proof, in a controller's directory.
pub const WENT_BACK: &str = "WENT-BACK";
/// Time after a controller's start in which it leads no user's change until a host has vouched for its log. Agents call every two
/// seconds at the latest.
const HOSTS_CALL: Duration = Duration::from_secs(3);

pub struct Rollback {
    file: PathBuf,
    proof: OnceLock<String>,
    /// A host has shown how far the quorum has been, or there is none that could.
    vouched: watch::Sender<bool>,
}

impl Rollback {
    pub fn open(data: &Path, state: &State) -> Self {
        let file = data.join(WENT_BACK);
        let proof = fs::read_to_string(&file).map_or_else(|_| OnceLock::new(), |text| text.trim().to_owned().into());
        let vouched = watch::Sender::new(state.nodes().values().all(|node| node.state != NodeState::Up));
        Self { file, proof, vouched }
    }

    pub fn proof(&self) -> Option<&str> {
        self.proof.get().map(String::as_str)
    }

    pub fn vouch(&self) {
        self.vouched.send_replace(true);
    }

    pub fn halt(&self, proof: &str) {
        if self.proof.set(proof.into()).is_err() {
            return;
        }
        tracing::error!(
            proof,
            kind = "quorum-went-back",
            "alert: the quorum has gone back to an older state, and changes nothing until it is rebuilt"
        );
        let save = || -> io::Result<()> {
            fs::write(&self.file, format!("{proof}\n"))?;
            self.file.ancestors().take(2).try_for_each(|path| fs::File::open(path)?.sync_all())
        };
        if let Err(error) = save() {
            tracing::error!(%error, "that cannot be noted on disk");
        }
    }

    /// Returns the proof if it forbids this command. People can still sign in, revoke tokens and make a backup.
    pub fn forbids(&self, command: &Command) -> Option<&str> {
        self.proof().filter(|_| !matches!(command, Command::User(_) | Command::Cloud(CloudCommand::Note { .. })))
    }
}

impl Core {
    /// Gives the hosts a moment to tell a quorum that has just started that it is an old one.
    pub async fn until_vouched(&self) {
        if self.began.elapsed() < HOSTS_CALL {
            let mut vouched = self.rollback.vouched.subscribe();
            drop(timeout_at((self.began + HOSTS_CALL).into(), vouched.wait_for(|it| *it)).await);
        }
    }

    /// Returns whether the quorum surely lacks an entry that was committed before this call.
    ///
    /// # Errors
    /// When this replica is behind that entry, and no majority says whether the quorum is.
    pub async fn lacks(&self, mark: Mark) -> Result<bool, ReadError> {
        if mark.index > self.machine.applied() {
            self.linearize().await?;
        }
        Ok(mark.index > self.machine.applied() || self.has_other_entry(mark))
    }

    fn has_other_entry(&self, mark: Mark) -> bool {
        let differs = |theirs| self.log.mark(mark.index).digest.is_some_and(|ours| ours != theirs);
        mark.index <= self.machine.applied() && mark.digest.is_some_and(differs)
    }

    /// Halts if a member knows that the quorum has gone back, or has applied other entries than this one.
    pub fn compare_history(&self, id: ControllerId, report: &Report) {
        if let Some(proof) = &report.went_back {
            self.rollback.halt(proof);
        } else if let Some(Mark { index, .. }) = report.marks.iter().find(|mark| self.has_other_entry(**mark)) {
            self.rollback
                .halt(&format!("{id} and {} have committed different entries at {index}", ControllerId(self.id)));
        }
    }

    /// Returns false, and halts, if a leader's request would replace entries that this replica has applied.
    pub fn may_follow(&self, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        let Some(applied) = self.machine.last_applied() else { return true };
        let theirs = request.prev_log_id.iter().chain(request.entries.iter().map(|entry| &entry.log_id));
        // A deposed leader may have any uncommitted entries. openraft tells it of the later vote.
        let is_deposed = || self.log.last_vote().is_some_and(|own| request.vote.leader_id() < own.leader_id());
        // Logs that agree at an index agree before it, and a leader's entries are the same everywhere.
        let last_common =
            theirs.clone().rfind(|id| id.index <= applied.index).filter(|id| id.leader_id != applied.leader_id);
        let differs = last_common.is_some_and(|id| self.log.id_at(id.index).is_some_and(|own| own != *id));
        if !(differs || theirs.clone().any(|id| contradicts(id, &applied))) || is_deposed() {
            return true;
        }
        let (own, leader) = (ControllerId(self.id), ControllerId(request.vote.leader_id().node_id));
        self.rollback.halt(&format!("{own} has committed log entry {}, which {leader} lacks", applied.index));
        false
    }
}

/// Terms never fall along a log. So a log lacks a committed entry if it has a later term before it, or an earlier term after it.
fn contradicts(theirs: &LogId, committed: &LogId) -> bool {
    (theirs.index <= committed.index && theirs.leader_id > committed.leader_id)
        || (theirs.index >= committed.index && theirs.leader_id < committed.leader_id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dialect::LeaderId;

    #[test]
    fn a_log_lacks_an_entry_where_its_terms_would_have_to_fall() {
        let id = |term, index| LogId { leader_id: LeaderId { term, node_id: 1 }, index };
        let verdicts = [2, 3, 4].map(|term| [20, 21, 22].map(|index| contradicts(&id(term, index), &id(3, 21))));
        assert_eq!(verdicts, [[false, true, true], [false; 3], [true, true, false]]);
    }
}
