//! Why a row is as it is. From feature level 4 the code is state, and the words are each controller's own (ADR 0127).

use std::{cmp::Ordering, fmt, ops::Deref};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

use crate::{
    Rejection, State,
    format::{self, Worded},
    level,
};

pub(crate) mod frozen;

crate::words! {
    #[derive(Serialize, Deserialize)]
    ReasonCode {
        /// A host's or a planner's own sentence, or one from before feature level 4.
        Other = "other",
        NoHost = "no-host",
        GuestPowerOff = "guest-power-off",
        StoragePoolDown = "storage-pool-down",
        /// From here on, `apply` chooses the words.
        SwitchedOff = "switched-off",
        Queued = "queued",
        Cloning = "cloning",
        CloneFailed = "clone-failed",
        StartRetried = "start-retried",
        Failed = "failed",
        TimedOut = "timed-out",
        MoveFailed = "move-failed",
        HostLost = "host-lost",
        WaitsForHost = "waits-for-host",
        HostRemoved = "host-removed",
        DiskLost = "disk-lost",
        Rebuilt = "rebuilt",
        AttachFailed = "attach-failed",
        Detached = "detached",
        GrowFailed = "grow-failed",
        Cancelled = "cancelled",
        /// An activity of a scaling group, a step of a run, a credit or a notice.
        Event = "event",
        /// A host's sentence: the VM starts after those of a higher priority.
        StartOrder = "start-order",
        /// A host's sentence: the file under an imported disk was written to.
        SourceChanged = "source-changed",
    }
}

impl ReasonCode {
    /// Returns whether the sentence comes in a log entry, so that all controllers have the same.
    fn has_logged_text(self) -> bool {
        matches!(
            self,
            Self::Other
                | Self::NoHost
                | Self::GuestPowerOff
                | Self::StoragePoolDown
                | Self::StartOrder
                | Self::SourceChanged
        )
    }
}

/// A sentence in a row. It reads as its text, which no code may decide by.
#[derive(Clone, Debug, Default)]
pub struct Reason {
    /// `None`: it is stored as a plain string, as below feature level 4.
    code: Option<ReasonCode>,
    text: Box<str>,
}

impl Reason {
    /// Takes a text that is the same on all controllers, because it comes in a log entry.
    pub fn verbatim(text: impl Into<String>) -> Self {
        Self { code: None, text: text.into().into() }
    }

    /// Returns `None` if there is no reason.
    pub fn code(&self) -> Option<ReasonCode> {
        self.code.or_else(|| frozen::reason_code(self))
    }

    pub fn as_str(&self) -> &str {
        self
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    fn replicated(&self) -> (Option<ReasonCode>, Option<&str>) {
        (self.code, self.code.is_none_or(ReasonCode::has_logged_text).then_some(self))
    }
}

impl State {
    /// Makes a reason in the form of the cloud's feature level.
    pub(crate) fn reason(&self, code: ReasonCode, text: impl Into<String>) -> Reason {
        let text: Box<str> = text.into().into();
        Reason { code: (!text.is_empty() && self.knows(level::V4)).then_some(code), text }
    }

    /// Gives the reasons that programs read their codes, when the feature level rises.
    pub(crate) fn convert_reasons(&mut self) {
        let coded = |reason: &Reason| Some(Reason { code: Some(reason.code()?), ..reason.clone() });
        let vms = self.vms.values().filter_map(|vm| Some(crate::Vm { reason: coded(&vm.reason)?, ..vm.clone() }));
        vms.collect::<Vec<_>>().into_iter().for_each(|vm| self.put_vm(vm));
        let volumes = self.volumes.values().filter_map(|row| Some((row.id, coded(&row.reason)?)));
        for (id, reason) in volumes.collect::<Vec<_>>() {
            self.volumes.update(&id, |row| row.reason = reason);
        }
    }
}

impl Deref for Reason {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self)
    }
}

impl Ord for Reason {
    fn cmp(&self, other: &Self) -> Ordering {
        self.replicated().cmp(&other.replicated())
    }
}

impl PartialOrd for Reason {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Reason {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Reason {}

impl Serialize for Reason {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.code.filter(|_| !serializer.is_human_readable()) {
            None => serializer.serialize_str(self),
            Some(code) => {
                Worded { code: code.word(), words: self.as_bytes() }.write(serializer, code.has_logged_text())
            }
        }
    }
}

impl<'de> Deserialize<'de> for Reason {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return String::deserialize(deserializer).map(Self::verbatim);
        }
        let Worded { code, words } = Worded::read(Deserialize::deserialize(deserializer)?);
        match ReasonCode::from_word(code) {
            None if !code.is_empty() => Err(D::Error::unknown_variant(code, ReasonCode::WORDS)),
            code => Ok(Self { code, text: str::from_utf8(words).map_err(D::Error::custom)?.into() }),
        }
    }
}

/// A remembered refusal, which counts in the hash by its code alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WordedRefusal(pub Box<Rejection>);

impl Serialize for WordedRefusal {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return self.0.serialize(serializer);
        }
        Worded { code: self.0.code(), words: &format::encode(&self.0) }.write(serializer, false)
    }
}

impl<'de> Deserialize<'de> for WordedRefusal {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        format::decode(Worded::read(Deserialize::deserialize(deserializer)?).words).map(Self).map_err(D::Error::custom)
    }
}
