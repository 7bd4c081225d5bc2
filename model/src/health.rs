//! Health: whether a thing does its job now, and why not. It is computed here and nowhere else, and never stored. Lists, pages,
//! alerts and metrics only show it (ADR 0086).
//!
//! A new noun needs a function `of_NOUN` and a line in [`NOUNS`]. That line gives it alerts, metrics and rows in
//! `testdata/golden/health.txt`.

use std::fmt;

use crate::alert::Alert;

pub(crate) use applied::cannot_see_guests;
pub use applied::{doubt_about_traffic, hosts_of_networks, why_behind};
pub use balancer::of_balancer;
pub use capacity::of_loaded_node;
pub use controller::{ControllerFindings, QuorumSurvey, SAME_MILLIS, SurveyedMember};
pub use image::{copies, of_image};
pub use network::{answering, of_floating_ip, of_gateway, of_nat_gateway, of_network};
pub use node::of_node;
pub use nouns::{NOUNS, Nouns, Seen, Walk};
pub use scaling_group::of_scaling_group;
pub use tenant::of_tenant;
pub use vm::{lost_host, next_try, of_vm, reason_of};
pub use volume::{of_pool, of_volume, volume_reason};

mod applied;
mod balancer;
mod capacity;
mod controller;
mod controller_work;
mod image;
mod network;
mod node;
mod nouns;
mod scaling_group;
mod tenant;
mod vm;
mod volume;

/// How well a thing serves. Of several findings the last in this order counts, so nothing that does not serve passes as degraded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Grade {
    #[default]
    Ok,
    /// It serves, but not as well as it should.
    Degraded,
    /// It is on its way to the state that was asked for.
    Changing,
    /// It is out of service, as somebody asked.
    Off,
    /// Nobody can tell whether it serves.
    Unknown,
    /// It should serve, and does not.
    Down,
}

impl Grade {
    pub const ALL: [Self; 6] = [Self::Ok, Self::Degraded, Self::Changing, Self::Off, Self::Unknown, Self::Down];

    pub fn serves(self) -> bool {
        self <= Self::Degraded
    }

    pub fn word(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Degraded => "degraded",
            Self::Changing => "changing",
            Self::Off => "off",
            Self::Unknown => "unknown",
            Self::Down => "down",
        }
    }
}

impl fmt::Display for Grade {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.word())
    }
}

/// The health of one thing. The default is ok, with nothing to say.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    pub grade: Grade,
    /// Clauses, joined by semicolons, the worst first.
    pub reason: String,
    /// What to do; empty if nothing can or need be done.
    pub remedy: String,
    /// The findings that need a person. A thing that only suffers from another's trouble leaves the alert to that one.
    pub alerts: Vec<Alert>,
}

impl Health {
    fn new(grade: Grade, reason: impl Into<String>) -> Self {
        Self { grade, reason: reason.into(), ..Self::default() }
    }

    fn remedy(self, remedy: impl Into<String>) -> Self {
        Self { remedy: remedy.into(), ..self }
    }

    /// Raises an alert with this finding's remedy. `what` is a sentence that names the thing.
    /// The alert of a thing that is down is critical, whatever its kind.
    fn alert(self, kind: &'static str, id: impl ToString, what: String) -> Self {
        let is_outage = self.grade == Grade::Down;
        self.alert_with_effect(kind, id, what, is_outage)
    }

    /// As [`Self::alert`], for a thing that can be down without an outage.
    fn alert_with_effect(mut self, kind: &'static str, id: impl ToString, what: String, is_outage: bool) -> Self {
        let alert = Alert::new(kind, what, &self.remedy);
        self.alerts.push(Alert { id: id.to_string(), critical: alert.critical || is_outage, ..alert });
        self
    }

    /// Adds another finding about the same thing.
    fn and(self, other: Self) -> Self {
        let (mut worse, better) = if other.grade > self.grade { (other, self) } else { (self, other) };
        if !better.reason.is_empty() {
            worse.reason.push_str(if worse.reason.is_empty() { "" } else { "; " });
            worse.reason.push_str(&better.reason);
        }
        if worse.remedy.is_empty() {
            worse.remedy = better.remedy;
        }
        worse.alerts.extend(better.alerts);
        worse
    }

    /// Makes this the finding of a thing that depends on `part`, such as "machine web".
    fn through(self, part: &str) -> Self {
        let colon = if self.reason.is_empty() { "" } else { ": " };
        let is = if self.grade == Grade::Unknown { "may be down".into() } else { format!("is {}", self.grade) };
        Self::new(self.grade, format!("{part} {is}{colon}{}", self.reason)).remedy(self.remedy)
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}{}", self.grade, if self.reason.is_empty() { "" } else { ": " }, self.reason)
    }
}
