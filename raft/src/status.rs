//! Status of the quorum and its members, without openraft's types.

use std::time::Duration;

use api::session::Mark;
use model::{ControllerId, Timestamp, health::ControllerFindings};
use serde::{Deserialize, Serialize};

/// The leader, as far as this replica knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub leader: Option<ControllerId>,
    pub term: u64,
    /// This replica leads, and has applied everything of earlier terms: its `State` is fit to plan from.
    pub leading: bool,
}

/// Why a controller may take no more part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fenced {
    /// The controller `by` is of a later cluster epoch: the quorum was rebuilt without this one.
    Rebuilt { by: ControllerId, epoch: u64, own: u64 },
    /// The member `by` has applied this controller's removal.
    Removed { by: ControllerId },
    /// Another process answers as this controller, at the address that the quorum has for it.
    Copy { address: String },
}

impl std::fmt::Display for Fenced {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Rebuilt { epoch, own, .. } if epoch == own => f.write_str(
                "the same backup was restored on another machine, which goes on. Move this directory away, and join that one",
            ),
            Self::Rebuilt { by, epoch, own } => write!(
                f,
                "{by} is of cluster epoch {epoch} and this controller of {own}: the quorum was rebuilt without it, and it \
                 may not take part any more. Keep its directory until the new quorum works, then join with an empty one. Was \
                 the rebuilding a mistake? 'trefoil quorum recover' makes this controller's state the cloud's again"
            ),
            Self::Removed { by } => write!(
                f,
                "it was removed from the quorum, as {by} says, and the others go on without it. To use this machine again, \
                 move its directory away and join with a new token"
            ),
            Self::Copy { address } => write!(
                f,
                "this controller runs already, at {address}: this directory is a copy, and would vote a second time. A further \
                 controller joins with an empty directory and a token of its own"
            ),
        }
    }
}

/// The hash of the whole state at an index. Replicas have equal hashes at equal indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HashAt {
    pub index: u64,
    pub hash: [u8; 16],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Leader,
    Voter,
    Learner,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    pub id: ControllerId,
    pub address: String,
    pub role: Role,
    /// True if the member answered, or is this replica itself. In `Replica::status` it is true if this replica has heard from the
    /// member recently.
    pub reachable: bool,
    /// Index up to which its log is known to agree with the leader's.
    pub matched: Option<u64>,
    pub applied: Option<u64>,
    /// The member's hash at the newest index for which the answering replica also has a hash. If there is no such index, the
    /// member's latest hash.
    pub hash: Option<HashAt>,
    /// Version of the program that the member runs. `knows` is the highest feature level of that version.
    pub version: Option<String>,
    pub knows: Option<u32>,
    /// Uptime of the member's process. Known in a survey only.
    pub up: Option<Duration>,
    /// Its wall clock, as of [`QuorumStatus::time`]. Known in a survey only, like the findings.
    pub clock: Option<Timestamp>,
    pub findings: ControllerFindings,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumStatus {
    /// The replica that answers.
    pub id: ControllerId,
    pub leader: Option<ControllerId>,
    pub term: u64,
    pub last: u64,
    pub committed: u64,
    pub applied: u64,
    /// Index of the last snapshot; 0 when there is none.
    pub snapshot: u64,
    pub members: Vec<MemberStatus>,
    /// True if no two members have different hashes at the same index. Always true in `Replica::status`, which asks nobody.
    pub hashes_agree: bool,
    /// The cloud's time.
    pub time: Timestamp,
}

/// Status that a member reports to another one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub applied: u64,
    pub hashes: Vec<HashAt>,
    /// Index up to which each member's log agrees with the leader's. Only the leader knows it.
    pub matched: Vec<(u64, u64)>,
    pub version: String,
    /// Highest feature level that the member knows.
    pub knows: u32,
    /// Wall clock of the member's machine, in milliseconds since 1970.
    pub wall_millis: u64,
    /// Uptime of the member's process.
    pub up_millis: u64,
    /// Tells this process from every other. 0 from release 0.1.0, which sends none of the fields below.
    pub process: u64,
    /// Index of the last entry that the process found on its disk.
    pub began_with: u64,
    /// Index up to which its log is both committed and synced, and so can never be lost.
    pub durable: u64,
    /// Its last applied entry, at its start and now.
    pub marks: Vec<Mark>,
    /// The proof that the quorum has gone back.
    pub went_back: Option<String>,
    /// Processes of members that began with less than those had synced before.
    pub reverted: Vec<u64>,
    /// What was wrong with a snapshot that it read for sending.
    pub damage: Option<String>,
    /// `None` before release 0.3.0.
    pub vitals: Option<model::vitals::ControllerVitals>,
}

impl QuorumStatus {
    /// Returns the highest feature level that every member knows, or the id of a member whose level is unknown.
    ///
    /// # Errors
    /// The member that did not report its level.
    pub fn common_level(&self) -> Result<u32, ControllerId> {
        let levels: Result<Vec<u32>, ControllerId> =
            self.members.iter().map(|member| member.knows.ok_or(member.id)).collect();
        Ok(levels?.into_iter().min().unwrap_or(model::level::OLDEST))
    }
}

/// Returns the indexes at which two replicas have different hashes. There are none unless `apply` is not deterministic or a disk
/// corrupts data.
pub fn differences(a: &[HashAt], b: &[HashAt]) -> Vec<u64> {
    common(a, b).filter(|(x, y)| x.hash != y.hash).map(|(x, _)| x.index).collect()
}

/// Returns the newest hash of `theirs` at an index that `ours` has too; else the latest of `theirs`.
pub fn comparable(ours: &[HashAt], theirs: &[HashAt]) -> Option<HashAt> {
    common(ours, theirs).map(|(_, theirs)| theirs).last().or(theirs.last().copied())
}

fn common<'a>(a: &'a [HashAt], b: &'a [HashAt]) -> impl Iterator<Item = (HashAt, HashAt)> + 'a {
    a.iter().filter_map(|x| b.iter().find(|y| y.index == x.index).map(|y| (*x, *y)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_are_compared_at_equal_indexes_only() {
        let at = |index, byte| HashAt { index, hash: [byte; 16] };
        let ours = [at(256, 1), at(512, 2), at(600, 3)];
        assert!(differences(&ours, &[at(512, 2), at(700, 9)]).is_empty());
        assert_eq!(differences(&ours, &[at(256, 1), at(512, 7)]), [512]);
        assert_eq!(comparable(&ours, &[at(512, 2), at(700, 9)]), Some(at(512, 2)));
        assert_eq!(comparable(&ours, &[at(700, 9)]), Some(at(700, 9)));
    }
}
