//! Ranks the machines of a large cloud by their use once for each round of samples, not once for each page.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use model::{
    VmId,
    telemetry::{Metric, SAMPLE_MILLIS},
};
use tokio::sync::Mutex;

pub(crate) struct UseRanking {
    made_at: Instant,
    /// Sorted by use, then by id.
    ranks: Vec<(u64, VmId)>,
    /// Machines with a higher id were created later, and are missing.
    pub newest: VmId,
}

impl UseRanking {
    /// Iterates over the ranks behind `from`.
    pub fn behind(&self, from: Option<(u64, VmId)>, descending: bool) -> Box<dyn Iterator<Item = (u64, VmId)> + '_> {
        if descending {
            let end = self.ranks.partition_point(|rank| from.is_none_or(|from| *rank < from));
            return Box::new(self.ranks[..end].iter().rev().copied());
        }
        Box::new(self.ranks[self.ranks.partition_point(|rank| Some(*rank) <= from)..].iter().copied())
    }
}

/// The last ranking by each metric.
#[derive(Default)]
pub(crate) struct UseRankings(Mutex<Vec<(Metric, Arc<UseRanking>)>>);

impl UseRankings {
    /// Awaits `rank_all` only if the last ranking is too old. Other callers wait for it meanwhile.
    pub async fn get_or_rank(
        &self,
        metric: Metric,
        rank_all: impl Future<Output = Vec<(u64, VmId)>>,
    ) -> Arc<UseRanking> {
        let mut kept = self.0.lock().await;
        kept.retain(|(_, ranking)| ranking.made_at.elapsed() < Duration::from_millis(SAMPLE_MILLIS));
        if let Some((_, ranking)) = kept.iter().find(|(by, _)| *by == metric) {
            return ranking.clone();
        }
        let mut ranks = rank_all.await;
        ranks.sort_unstable();
        let newest = ranks.iter().map(|(_, id)| *id).max().unwrap_or_default();
        let ranking = Arc::new(UseRanking { made_at: Instant::now(), ranks, newest });
        kept.push((metric, ranking.clone()));
        ranking
    }
}
