//! The price book. Only the operator's first price may begin in the past, where it replaces the built-in one (ADR 0009).

use crate::{
    Reply, State, Timestamp,
    apply::{Applied, EntryContext},
    bill, check, level,
};

/// The price of weight 1 for an hour until an operator sets another: a hundredth of a unit.
pub(in crate::apply) const BUILT_IN_PRICE_NANO: u64 = 10_000_000;
/// Highest price: 10^15 nano-units, which is a million units an hour.
const MAX_PRICE_NANO: u64 = 1_000_000_000_000_000;

impl State {
    /// Returns whether all use so far has the built-in price, and no invoice has charged it.
    pub fn lacks_own_price(&self) -> bool {
        let so_far = self.prices.range(..=self.now()).map(|(_, nano)| *nano);
        self.invoices.is_empty() && so_far.eq([BUILT_IN_PRICE_NANO])
    }

    pub fn takes_past_price(&self) -> bool {
        self.knows(level::V5) && self.lacks_own_price()
    }

    pub(in crate::apply) fn set_price(&mut self, m: EntryContext, nano_per_hour: u64, from: Timestamp) -> Applied {
        check::between("nano_per_hour", nano_per_hour, 0, MAX_PRICE_NANO)?;
        let from = if from == Timestamp::default() { m.now } else { from };
        if from < m.now && self.takes_past_price() {
            return self.set_first_price(nano_per_hour, from);
        }
        if from < m.now {
            return Err(check::invalid(
                "from",
                from.0,
                format!("a time from now on (milliseconds, at least {})", m.now.0),
            ));
        }
        self.prices.put(from, nano_per_hour);
        Ok(Reply::Done)
    }

    /// Earlier use is free. The sums that were computed at the built-in price are computed again.
    fn set_first_price(&mut self, nano_per_hour: u64, from: Timestamp) -> Applied {
        let covers_all = from <= self.cluster().created_at;
        // Archived use has only one sum, so all of it gets the price, or none.
        if let Some(until) = self.archived_use.values().map(|it| it.until).max().filter(|it| !covers_all && from < *it)
        {
            let allowed = format!("left out, or {} or later", crate::moment::moment_text(until.0));
            return Err(check::invalid("from", crate::moment::moment_text(from.0), allowed));
        }
        self.prices.put(Timestamp::default(), 0);
        self.prices.put(from, nano_per_hour);
        let price = if covers_all { u128::from(nano_per_hour) } else { 0 };
        let built_in = u128::from(BUILT_IN_PRICE_NANO);
        for tenant in self.archived_use.iter().map(|(id, _)| *id).collect::<Vec<_>>() {
            self.archived_use.update(&tenant, |it| {
                it.exact =
                    (it.exact / built_in).saturating_mul(price).saturating_add(it.exact % built_in * price / built_in);
            });
        }
        let merged = self.lines.iter().filter(|(_, line)| line.millis > 0).map(|(key, line)| {
            let whole = bill::amount(self, bill::weight_nano(line.weight_milli, line.weight_rest), line.from, line.to);
            (*key, whole.saturating_mul(line.millis.into()) / u128::from(line.to.millis_since(line.from).max(1)))
        });
        for (key, exact) in merged.collect::<Vec<_>>() {
            self.lines.update(&key, |line| line.exact = exact);
        }
        Ok(Reply::Done)
    }
}
