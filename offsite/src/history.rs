//! The histories of one cloud in a bucket. Each restore or rebuilt quorum begins one, with an epoch of its own (ADR 0139).
//!
//! ```text
//! epoch 0   ──o──o──o──o──o     the site went on
//!                 ╲
//! epoch E          o──o         a restore that was switched off
//! ```
//!
//! A restore takes the only history that no other continues. If there are more, an operator chooses, or has given the others up
//! with the recovery key.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow};
use api::{
    error::ErrorCode,
    tls::{CertificateAuthority, RecoveryKey, Signer},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use model::{State, moment::moment_text};
use serde::{Deserialize, Serialize};

use crate::{Store, point};

/// Limits the objects in `epochs/` that are read.
const MAX_BYTES: u64 = 1 << 16;
const MAX_RESERVATIONS: usize = 20;

/// The points that an epoch's state descends from.
#[derive(Clone, Debug, Default)]
pub struct Lineage {
    pub epoch: u64,
    /// As `model::Offsite::ancestors`.
    pub ancestors: BTreeMap<u64, u64>,
}

impl Lineage {
    pub fn of(state: &State) -> Self {
        let ancestors = state.offsite().into_iter().flat_map(|store| &store.ancestors);
        Self { epoch: state.quorum().epoch, ancestors: ancestors.map(|(epoch, at)| (*epoch, at.0)).collect() }
    }

    /// Returns the time up to which an epoch's points belong to this lineage; `None` if none does.
    pub fn end_of(&self, epoch: u64) -> Option<u64> {
        // Feature level 3 has recorded no ancestors. An epoch is the second in which it began, so it cannot descend from later points.
        let oldest = self.ancestors.keys().next().copied().unwrap_or(self.epoch);
        let unrecorded = (epoch < oldest).then(|| oldest.saturating_mul(1000).saturating_add(999));
        if epoch == self.epoch { Some(u64::MAX) } else { self.ancestors.get(&epoch).copied().or(unrecorded) }
    }

    pub fn has(&self, epoch: u64, made_at: u64) -> bool {
        self.end_of(epoch).is_some_and(|end| made_at <= end)
    }
}

/// The points of one epoch.
#[derive(Clone, Debug)]
pub struct History {
    pub cloud: String,
    pub lineage: Lineage,
    /// The time of the newest that the cloud has signed.
    pub newest: u64,
}

impl std::fmt::Display for History {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let origin = match (self.lineage.epoch, self.lineage.ancestors.last_key_value()) {
            (0, _) => "the original cloud".into(),
            (epoch, None) => format!("begun {}", moment_text(epoch * 1000)),
            (epoch, Some((parent, at))) => {
                format!("begun {} from history {parent} as of {}", moment_text(epoch * 1000), moment_text(*at))
            }
        };
        let (epoch, newest) = (self.lineage.epoch, moment_text(self.newest));
        write!(f, "--history {epoch} (newest point {newest}; {origin})")
    }
}

/// Returns the histories that are not given up, and that no other one continues.
pub(crate) fn open_ends<'a>(all: &'a [History], reclaim: &Reclaim) -> Vec<&'a History> {
    let mut kept: Vec<_> = all.iter().filter(|it| !reclaim.gives_up(it.lineage.epoch, it.newest)).collect();
    if kept.is_empty() {
        // The history that has reclaimed the bucket has no point of that time.
        kept = all.iter().collect();
    }
    let is_continued = |it: &History| {
        kept.iter()
            .any(|other| other.lineage.epoch > it.lineage.epoch && other.lineage.has(it.lineage.epoch, it.newest))
    };
    kept.iter().copied().filter(|it| !is_continued(it)).collect()
}

/// Returns the history that `wanted` names, or the only open end.
pub(crate) fn choose<'a>(all: &'a [History], reclaim: &Reclaim, wanted: Option<u64>) -> Result<&'a History> {
    let lines = |some: &[&History]| some.iter().map(ToString::to_string).collect::<Vec<_>>().join(" or ");
    if let Some(epoch) = wanted {
        return all.iter().find(|it| it.lineage.epoch == epoch).ok_or_else(|| {
            let all = lines(&all.iter().collect::<Vec<_>>());
            anyhow!(ErrorCode::NotFound.error(format!("history {epoch} has no such restore point; give {all}")))
        });
    }
    match open_ends(all, reclaim)[..] {
        [only] => Ok(only),
        ref ends => Err(anyhow!(ErrorCode::Precondition.error(format!(
            "the bucket has {} histories of this cloud, and none has all points of the others; give {}",
            ends.len(),
            lines(ends)
        )))),
    }
}

/// An operator's word that one history counts. The recovery key signs it, so that a stolen controller cannot take a bucket back.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Reclaim {
    pub cloud: String,
    /// The highest number counts.
    pub number: u64,
    pub epoch: u64,
    /// The other histories, each with the time of its newest point then, or 0. One that writes again counts again.
    pub given_up: BTreeMap<u64, u64>,
}

impl Reclaim {
    pub fn gives_up(&self, epoch: u64, made_at: u64) -> bool {
        self.given_up.get(&epoch).is_some_and(|newest| made_at <= *newest)
    }
}

impl Store {
    /// Returns an epoch from `lowest` on that no other history has, also none that begins in the same second. Each restore writes
    /// a mark and then lists, so at least one of two sees the other.
    pub async fn reserve_epoch(&self, lowest: u64) -> Result<u64> {
        let mut epoch = lowest;
        for _ in 0..MAX_RESERVATIONS {
            let (prefix, unique) = (format!("{}{epoch}.", self.prefix("epochs")), crate::unique());
            let own = format!("{prefix}{unique}");
            // With keys that only read, no point of this epoch will be written either.
            self.s3.put_version(&own, "reserved".into(), 0, 0).await.ok();
            if self.s3.versions(&prefix).await?.iter().all(|it| it.key == own) {
                return Ok(epoch);
            }
            epoch += 1 + u64::from(unique.as_bytes()[0] % 2);
        }
        Err(anyhow!("other restores from this bucket are beginning; try again in a minute"))
    }

    /// Records this quorum's epoch, and describes another history that is neither its ancestor nor given up.
    pub async fn claim(&self, authority: &CertificateAuthority, lineage: &Lineage) -> Result<Option<String>> {
        let own = format!("{}{}.pem", self.prefix("epochs"), lineage.epoch);
        if lineage.epoch > 0 && self.s3.versions_of(&own).await?.is_empty() {
            self.s3.put_version(&own, authority.cert_pem.clone().into(), 0, 0).await?;
        }
        let reclaim = self.newest_reclaim(&authority.ca_pem).await?;
        let mut others = self.other_histories(&authority.ca_pem, lineage).await?.into_iter();
        Ok(others.rfind(|(epoch, newest)| !reclaim.gives_up(*epoch, *newest)).map(|(epoch, newest)| match newest {
            0 => format!("history {epoch}, which has no restore point yet"),
            _ => format!("history {epoch}, whose newest point is of {}", moment_text(newest)),
        }))
    }

    /// Gives up all histories but this one, and returns the record of that. Deletes nothing.
    pub async fn reclaim(&self, key: &RecoveryKey, epoch: u64) -> Result<Reclaim> {
        let (ca_pem, reader) = (key.certificate("")?, crate::Reader::with_recovery_key(key)?);
        let histories = reader.histories(&self.s3).await?;
        let own = histories.iter().find(|it| it.cloud == self.cloud && it.lineage.epoch == epoch).ok_or_else(|| {
            let why = format!(
                "{} has no restore point of this cloud's history; run 'trefoil offsite sync' first",
                self.s3.url
            );
            ErrorCode::Precondition.error(why)
        })?;
        let reclaim = Reclaim {
            cloud: self.cloud.clone(),
            number: self.newest_reclaim(&ca_pem).await?.number + 1,
            epoch,
            given_up: self.other_histories(&ca_pem, &own.lineage).await?,
        };
        if !reclaim.given_up.is_empty() {
            let body = serde_json::to_string(&reclaim)?;
            let signed = format!("{body}\n{}", BASE64_STANDARD.encode(key.sign_document(body.as_bytes())?));
            let name = format!("{}reclaim-{}.json", self.prefix("epochs"), reclaim.number);
            self.s3.put_version(&name, signed.into(), 0, 0).await?;
        }
        Ok(reclaim)
    }

    /// Returns an empty record if there is none.
    pub(crate) async fn newest_reclaim(&self, ca_pem: &str) -> Result<Reclaim> {
        let checked = |text: &String| {
            let (body, signature) = text.split_once('\n')?;
            let is_signed = RecoveryKey::has_signed(ca_pem, body.as_bytes(), &BASE64_STANDARD.decode(signature).ok()?);
            serde_json::from_str(body).ok().filter(|it: &Reclaim| is_signed && it.cloud == self.cloud)
        };
        Ok(self.records(".json").await?.iter().filter_map(checked).max_by_key(|it| it.number).unwrap_or_default())
    }

    /// Returns the epochs with points outside the lineage, and the later epochs, each with the time of its newest point or 0.
    async fn other_histories(&self, ca_pem: &str, lineage: &Lineage) -> Result<BTreeMap<u64, u64>> {
        let proven = |pem: &String| Some(Signer::proven(pem, ca_pem).ok()?.number.epoch);
        let certificates = self.records(".pem").await?;
        let later = certificates.iter().filter_map(proven).filter(|epoch| *epoch > lineage.epoch);
        let mut others: BTreeMap<u64, u64> = later.map(|epoch| (epoch, 0)).collect();
        let (points, tag) = (point::list(&self.s3, &self.prefix("points")).await?, point::key_tag(ca_pem)?);
        let foreign = points.iter().filter(|it| it.version.bytes > 0 && it.key_tag == tag);
        others.extend(foreign.filter(|it| !lineage.has(it.epoch, it.made_at)).map(|it| (it.epoch, it.made_at)));
        Ok(others)
    }

    async fn records(&self, suffix: &str) -> Result<Vec<String>> {
        let mut texts = Vec::new();
        for it in self.s3.versions(&self.prefix("epochs")).await? {
            if it.key.ends_with(suffix) && (1..MAX_BYTES).contains(&it.bytes) {
                let read = self.s3.get_version(&it.key, &it.id).await;
                let bytes = read.or_else(|error| error.downcast::<crate::Damage>().map(|_| None))?;
                texts.push(String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned());
            }
        }
        Ok(texts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(epoch: u64, newest_second: u64, ancestors: &[(u64, u64)]) -> History {
        let ancestors = ancestors.iter().map(|(epoch, second)| (*epoch, second * 1000)).collect();
        History { cloud: "c".into(), lineage: Lineage { epoch, ancestors }, newest: newest_second * 1000 }
    }

    fn ends(all: &[History], given_up: &[(u64, u64)]) -> Vec<u64> {
        let given_up = given_up.iter().map(|(epoch, second)| (*epoch, second * 1000)).collect();
        open_ends(all, &Reclaim { given_up, ..Reclaim::default() }).iter().map(|it| it.lineage.epoch).collect()
    }

    #[test]
    fn only_a_history_that_has_all_others_needs_no_choice() {
        let (first, second) = (history(60, 70, &[(0, 50)]), history(80, 90, &[(0, 50), (60, 70)]));
        assert_eq!(ends(&[history(0, 50, &[]), first.clone(), second], &[]), [80]);
        assert_eq!(ends(&[history(0, 55, &[]), first.clone()], &[]), [0, 60]);
        assert_eq!(ends(&[history(0, 99, &[]), first, history(80, 9000, &[(0, 50)])], &[]), [0, 60, 80]);
    }

    #[test]
    fn a_history_without_recorded_ancestors_has_the_points_from_before_it_began() {
        assert_eq!(ends(&[history(0, 50, &[]), history(60, 70, &[])], &[]), [60]);
        assert_eq!(ends(&[history(0, 61, &[]), history(60, 70, &[])], &[]), [0, 60]);
        assert_eq!(ends(&[history(0, 50, &[]), history(60, 70, &[]), history(80, 90, &[(60, 70)])], &[]), [80]);
    }

    #[tokio::test]
    async fn restores_of_the_same_second_get_different_epochs() {
        let (_mock, url) = testkit::s3_mock::Mock::start().await;
        let store = Store::of(crate::s3::S3::with_netrc(&url, "here", "default login a password b").unwrap(), "c");
        let epochs = futures::future::try_join_all([100; 3].map(|it| store.reserve_epoch(it))).await.unwrap();
        assert_eq!(std::collections::BTreeSet::from_iter(epochs).len(), 3);
    }

    #[test]
    fn a_history_is_given_up_until_it_writes_again() {
        let all = [history(0, 50, &[]), history(60, 70, &[(0, 50)])];
        assert_eq!(ends(&all, &[(60, 70)]), [0]);
        assert_eq!(ends(&[history(0, 99, &[]), all[1].clone()], &[(60, 65)]), [0, 60]);
        assert_eq!(ends(&all[..1], &[(0, 50)]), [0]);
    }
}
