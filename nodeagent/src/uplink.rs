//! Watches the host's uplink, and gives its state to the heartbeats once that is steady (ADR 0058).

use std::{sync::Arc, time::Duration};

use crate::host::Host;

const PERIOD: Duration = Duration::from_secs(2);
/// Equal looks after which a failure is reported. By then, other hosts with the same failure no longer report a working uplink.
const LOOKS_TO_FAIL: u8 = 3;
/// Equal looks after which a working uplink is reported. It takes longer than a failure, because a return cuts working connections.
const LOOKS_TO_WORK: u8 = 6;

/// The latest run of equal looks.
#[derive(Default)]
struct Streak {
    works: Option<bool>,
    looks: u8,
}

impl Streak {
    /// Adds a look. Returns whether the uplink works, or `None` while it is not steady.
    fn add(&mut self, works: Option<bool>) -> Option<bool> {
        let looks = if works == self.works { self.looks.saturating_add(1) } else { 1 };
        *self = Self { works, looks };
        works.filter(|works| looks >= if *works { LOOKS_TO_WORK } else { LOOKS_TO_FAIL })
    }
}

/// Runs for as long as it is polled.
pub async fn watch(host: Arc<Host>) -> anyhow::Result<()> {
    let mut streak = Streak::default();
    loop {
        let works = host.network.uplink_works().await.unwrap_or_else(|error| {
            tracing::debug!(%error, "the uplink cannot be seen");
            None
        });
        host.view.set_uplink(streak.add(works));
        tokio::time::sleep(PERIOD).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_steady_uplink_is_reported() {
        let mut streak = Streak::default();
        let report = |look| match streak.add((look != '?').then_some(look == '+')) {
            Some(true) => '+',
            Some(false) => '-',
            None => '?',
        };
        let reports: String = "+++++++--+--?----+++++-++++++".chars().map(report).collect();
        assert_eq!(reports, "?????++????????--???????????+");
    }
}
