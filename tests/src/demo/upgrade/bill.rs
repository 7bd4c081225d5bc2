//! Checks a bill across an upgrade: nothing was used differently, so every line must be the same, or have grown by the time.

use std::{
    ops::RangeInclusive,
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use testkit::cloud::{Cloud, rows};

use crate::demo::story::check_total;

pub struct Bill {
    lines: Vec<Value>,
    /// The times before and after it was asked for, in Unix milliseconds.
    asked: RangeInclusive<u128>,
    nano_per_hour: u128,
}

impl Bill {
    /// Reads the tenant's bill, and checks its total.
    pub fn read(cloud: &Cloud) -> Result<Self> {
        let now = || SystemTime::now().duration_since(UNIX_EPOCH).map(|since| since.as_millis());
        let began = now()?;
        let bill = cloud.ask(&["bill", "show", "--tenant", "acme"])?;
        let asked = began..=now()?;
        let mut lines = rows(bill["lines"].clone(), "lines")?;
        lines.sort_by_key(|line| (line["resource"].to_string(), line["from_millis"].as_u64()));
        check_total(&bill, &lines)?;
        let prices = rows(cloud.ask(&["price", "list"])?, "prices")?;
        let [price] = &prices[..] else { anyhow::bail!("there is not one price: {prices:?}") };
        Ok(Self { lines, asked, nano_per_hour: number(price, "nano_per_hour")? })
    }

    /// Checks that this bill has the lines of an earlier one, and that the open ones are charged until now at the earlier price.
    pub fn continues(&self, earlier: &Self) -> Result<String> {
        let both = || format!("before: {}\nnow: {}", Value::from(&earlier.lines[..]), Value::from(&self.lines[..]));
        let (mut lines, mut open) = (self.lines.iter().peekable(), 0);
        for before in &earlier.lines {
            let mut line = lines.next().with_context(both)?;
            let same = ["resource", "name", "status", "weight_milli", "from_millis"];
            ensure!(same.iter().all(|field| line[field] == before[field]), "{before} has become {line}");
            if before["open"] != true {
                let same = ["to_millis", "millis", "exact", "open"].iter().all(|field| line[field] == before[field]);
                ensure!(same, "a closed line has changed from {before} to {line}");
                continue;
            }
            earlier.must_be_exact(line)?;
            // Feature level 3 begins a new line where a weight was rounded.
            if let Some(next) =
                lines.next_if(|next| next["resource"] == line["resource"] && next["from_millis"] == line["to_millis"])
            {
                ensure!((1..MILLI).contains(&weight(next)?.abs_diff(weight(line)?)), "{before} has become {next}");
                line = next;
                earlier.must_be_exact(line)?;
            }
            ensure!(
                line["open"] == true && self.asked.contains(&number(line, "to_millis")?),
                "{line} does not end within {:?}",
                self.asked
            );
            open += 1;
        }
        ensure!(lines.next().is_none(), "the lines are others\n{}", both());
        ensure!(open > 0, "nothing was in use\n{}", both());
        let closed = earlier.lines.len() - open;
        Ok(format!(
            "{open} lines ran on without a break, each price × weight × time; {closed} closed ones are unchanged"
        ))
    }

    fn must_be_exact(&self, line: &Value) -> Result<()> {
        let exact =
            self.nano_per_hour * weight(line)? / MILLI * (number(line, "to_millis")? - number(line, "from_millis")?);
        ensure!(line["exact"] == exact.to_string().as_str(), "{line} should come to {exact}");
        Ok(())
    }
}

/// Billionths in a thousandth.
const MILLI: u128 = 1_000_000;

fn weight(line: &Value) -> Result<u128> {
    Ok(number(line, "weight_nano").unwrap_or(0).max(number(line, "weight_milli")? * MILLI))
}

fn number(row: &Value, field: &str) -> Result<u128> {
    row[field].as_u64().map(u128::from).with_context(|| format!("no {field} in {row}"))
}
