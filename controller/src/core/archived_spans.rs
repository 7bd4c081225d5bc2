//! Remembers which time each part of the archived use covers, so that a bill reads only the parts of its period. Parts never change.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Mutex, MutexGuard, PoisonError},
};

use model::{TenantId, Timestamp, bill::BillLine};

/// Limits the memory to a few megabytes. So many parts have up to 400 million lines.
const MAX_PARTS: usize = 100_000;

type Spans = BTreeMap<(TenantId, u32), Range<Timestamp>>;

#[derive(Default)]
pub(crate) struct ArchivedSpans(Mutex<Spans>);

impl ArchivedSpans {
    /// Returns false if the part is known to have no use in the period.
    pub fn may_overlap(&self, part: (TenantId, u32), period: &Range<Timestamp>) -> bool {
        self.lock().get(&part).is_none_or(|span| span.start < period.end && period.start < span.end)
    }

    pub fn note(&self, part: (TenantId, u32), lines: &[BillLine]) {
        let (from, to) = (lines.iter().map(|line| line.from).min(), lines.iter().map(|line| line.to).max());
        let mut spans = self.lock();
        if spans.len() >= MAX_PARTS {
            spans.clear();
        }
        spans.insert(part, from.unwrap_or_default()..to.unwrap_or_default());
    }

    fn lock(&self) -> MutexGuard<'_, Spans> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
