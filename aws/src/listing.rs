//! What all Describe actions share: the choice of rows by ids and filters, and pages.

use std::{collections::HashSet, time::Duration};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use serde_json::{Value, json};

use crate::{
    call::Call,
    error::{Answer, Error, Result, shown},
    filter::{self, Filter},
    kinds::Kind,
    params::{Params, written},
};

const MAX_ROWS: u64 = 1000;
/// Begins each cursor, so that another text is not taken for one.
const CURSOR: &str = "after ";
/// A key that is ordered as text, whatever its length.
pub(crate) const TEXT_KEY: &str = "_Text";

pub(crate) struct Listing {
    params: Params,
    /// The member by which rows are ordered.
    key: &'static str,
    filters: Vec<Filter>,
    named: Vec<Named>,
    limit: Option<u64>,
    after: Option<(usize, String)>,
    /// The member of the answer that has the cursor.
    next: &'static str,
    action: &'static str,
    /// The rows so far that come after the cursor and pass the filters.
    found: Vec<Value>,
    /// Counts the rows that were looked at.
    examined: usize,
    filter_time: Duration,
}

/// Rows that a request names. Each must exist.
struct Named {
    parameter: &'static str,
    member: &'static str,
    values: Vec<String>,
    missing: &'static str,
}

impl Call {
    /// Takes the filters and the page of a request for rows of this shape.
    pub fn listing(&self, shape: &str, key: &'static str, aliases: &[(&str, &str)]) -> Result<Listing> {
        let model = self.model;
        let mut limit = None;
        for name in ["MaxResults", "PageSize", "MaxRecords"] {
            // The EBS CSI driver sends 0 for no limit.
            let least = u64::from(self.action != "DescribeSnapshots");
            limit = limit.or(self.number(name, least..=MAX_ROWS)?.filter(|rows| *rows > 0));
        }
        let position = |cursor: &String| {
            let text = String::from_utf8(BASE64_URL_SAFE_NO_PAD.decode(cursor).ok()?).ok()?;
            text.strip_prefix(self.action)?.strip_prefix(CURSOR).map(|text| rank(key, text.to_owned()))
        };
        let cursor = self.text("NextToken").or_else(|| self.text("Marker"));
        let after = cursor.map(|cursor| position(&cursor).ok_or_else(wrong_cursor)).transpose()?;
        let output = model.actions.get(self.action).and_then(|operation| operation.output.as_deref());
        let next = if model.has(output, "NextMarker") { "NextMarker" } else { "NextToken" };
        let filters = filter::take(self, model, shape, aliases)?;
        Ok(Listing {
            params: Params::clone(self),
            key,
            filters,
            named: Vec::new(),
            limit,
            after,
            next,
            action: self.action,
            found: Vec::new(),
            examined: 0,
            filter_time: filter::MAX_CPU_TIME,
        })
    }
}

impl Listing {
    /// Takes a list of values of `member`, and keeps only their rows. `missing` is the error code for a value that no row has.
    pub fn among(mut self, parameter: &'static str, member: &'static str, missing: &'static str) -> Result<Self> {
        let values = self.params.texts(parameter);
        if let Some(long) = values.iter().find(|value| value.len() > MAX_ROWS as usize) {
            return Err(Error::invalid(parameter, long, "an id or a name"));
        }
        self.named.extend((!values.is_empty()).then_some(Named { parameter, member, values, missing }));
        Ok(self)
    }

    /// Returns what [`Self::among`] took.
    pub fn wanted(&self, parameter: &str) -> &[String] {
        self.named.iter().find(|named| named.parameter == parameter).map_or(&[], |named| &named.values)
    }

    /// Returns the number in the id of the last row of the page before; 0 for the first page.
    pub fn last_number(&self, cx: &Call, kind: &Kind) -> Result<u64> {
        self.after.as_ref().map_or(Ok(0), |(_, id)| cx.number_in(kind, id).map_err(|_| wrong_cursor()))
    }

    /// Returns the key of the last row of the page before.
    pub fn last_key(&self) -> Option<&str> {
        self.after.as_ref().map(|(_, key)| key.as_str())
    }

    /// Returns labels that each row of the answer has.
    pub fn labels(&self) -> Vec<String> {
        self.filters.iter().filter_map(Filter::label).collect()
    }

    /// Returns how many rows to read next, in the order of their keys; `None` if the page is full, and known not to be the last.
    pub fn batch(&self) -> Option<u32> {
        let missing = self.limit.map_or(usize::MAX, |limit| (limit as usize + 1).saturating_sub(self.found.len()));
        // Batches grow while the filters pass few rows.
        (missing > 0).then(|| missing.max(self.examined).min(MAX_ROWS as usize) as u32)
    }

    /// Adds those of the rows that the request asks for.
    pub fn add(&mut self, mut rows: Vec<Value>) -> Result<()> {
        self.examined += rows.len();
        let named: HashSet<(&str, &str)> =
            self.named.iter().flat_map(|it| it.values.iter().map(|value| (it.member, value.as_str()))).collect();
        rows.retain(|row| {
            let is_named = |it: &Named| row[it.member].as_str().is_some_and(|text| named.contains(&(it.member, text)));
            (self.named.is_empty() || self.named.iter().any(is_named))
                && self.after.as_ref().is_none_or(|after| position(row, self.key) > *after)
        });
        filter::retain(&self.filters, &mut rows, &mut self.filter_time)?;
        self.found.append(&mut rows);
        Ok(())
    }

    /// Adds the last rows, among which are all that the request names. Returns the page, and the cursor of the next.
    pub fn select(mut self, rows: Vec<Value>) -> Result<(Vec<Value>, Option<String>)> {
        for Named { member, values, missing, .. } in &self.named {
            let present: HashSet<&str> = rows.iter().filter_map(|row| row[member].as_str()).collect();
            if let Some(value) = values.iter().find(|value| !present.contains(value.as_str())) {
                return Err(Error::new(missing, format!("Nothing has the {member} '{}'.", shown(value))));
            }
        }
        self.add(rows)?;
        let Self { found: mut rows, key, action, limit, .. } = self;
        rows.sort_by_cached_key(|row| position(row, key));
        rows.dedup();
        let limit = limit.map_or(usize::MAX, |limit| limit as usize);
        let last = rows.get(limit).and(rows.get(limit - 1));
        let next = last.map(|last| BASE64_URL_SAFE_NO_PAD.encode(format!("{action}{CURSOR}{}", position(last, key).1)));
        rows.truncate(limit);
        Ok((rows, next))
    }

    /// Returns the answer, with the page's rows under `member`.
    pub fn page(self, member: &str, rows: Vec<Value>) -> Answer {
        let cursor = self.next;
        let (rows, next) = self.select(rows)?;
        Ok(json!({ member: rows, cursor: next }))
    }
}

fn position(row: &Value, key: &str) -> (usize, String) {
    rank(key, written(&row[key]))
}

/// Shorter values come first, so that numbers are in their order.
fn rank(key: &str, value: String) -> (usize, String) {
    (if key == TEXT_KEY { 0 } else { value.len() }, value)
}

pub(crate) fn wrong_cursor() -> Error {
    Error::new("InvalidNextToken", "The token of the page is not one that this action gave.")
}
