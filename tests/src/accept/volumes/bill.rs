//! Recomputes what a bill charges for one volume or snapshot.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// The price of weight 1 for an hour in a new cloud.
const PRICE_NANO: u128 = 10_000_000;

/// The time for which a resource is charged without a gap.
#[derive(Debug)]
pub struct Charged {
    pub from_millis: u64,
    pub to_millis: u64,
    /// Each weight that it had, in thousandths.
    pub weights: Vec<u64>,
    /// Its meter still runs.
    pub open: bool,
}

/// Checks that the resource's lines follow each other, and that each amount is price times weight times time.
pub fn charged(bill: &Value, resource: &str) -> Result<Charged> {
    let mut charged: Option<Charged> = None;
    for line in bill["lines"].as_array().into_iter().flatten().filter(|line| line["resource"] == resource) {
        let number = |field: &str| line[field].as_u64().with_context(|| format!("no {field} in {line}"));
        let (from, to, weight) = (number("from_millis")?, number("to_millis")?, number("weight_milli")?);
        let due = (PRICE_NANO * u128::from(weight) * u128::from(to - from)).to_string();
        ensure!(line["exact"] == due, "{due} is due for {line}");
        let all = charged.get_or_insert(Charged { from_millis: from, to_millis: from, weights: vec![], open: false });
        ensure!(all.to_millis == from, "the line before ends at {}: {line}", all.to_millis);
        (all.to_millis, all.open) = (to, line["open"] == true);
        all.weights.push(weight);
        all.weights.dedup();
    }
    charged.with_context(|| format!("{resource} is not charged: {bill}"))
}
