//! Long ids, ARNs and zones. All are computed from native ids, so nothing is stored for them.

use crate::{
    call::Call,
    error::{Error, Result, shown},
    kinds::{KINDS, Kind},
};

pub(crate) use api::aws::long_id::{PART, SLOTS};

impl Kind {
    pub fn not_found(&self, id: &str) -> Error {
        Error::new(self.missing, format!("The {} '{}' does not exist.", self.resource, shown(id)))
    }
}

/// Returns the number in a native id; 0 if there is none.
pub(crate) fn number_of(native: &str) -> u64 {
    native.rsplit_once('-').and_then(|(_, digits)| digits.parse().ok()).unwrap_or(0)
}

impl Call {
    /// Returns the long form of a native id. An empty one stays empty.
    pub fn id(&self, kind: &Kind, native: &str) -> String {
        if native.is_empty() { String::new() } else { self.numbered(kind, number_of(native)) }
    }

    pub fn numbered(&self, kind: &Kind, number: u64) -> String {
        format!("{}-{}{number:012}", kind.prefix, self.key.cloud_mark)
    }

    /// Returns the number in a long id. An id of another cloud, or of AWS, is not found.
    pub fn number_in(&self, kind: &Kind, id: &str) -> Result<u64> {
        let digits = id.strip_prefix(kind.prefix).and_then(|rest| rest.strip_prefix('-'));
        let is_hex = |digits: &&str| !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        let Some(digits) = digits.filter(is_hex) else {
            let why = format!("The id '{}' is malformed: it must be '{}-' and hex digits.", shown(id), kind.prefix);
            return Err(Error::new(kind.malformed, why));
        };
        let own = digits.strip_prefix(&self.key.cloud_mark).filter(|number| number.len() == 12);
        own.and_then(|number| number.parse().ok()).ok_or_else(|| kind.not_found(id))
    }

    /// Returns the native form of a long id.
    pub fn native(&self, kind: &Kind, id: &str) -> Result<String> {
        Ok(format!("{}-{}", kind.native, self.number_in(kind, id)?))
    }

    pub fn take_id(&self, name: &str, kind: &Kind) -> Result<String> {
        self.native(kind, &self.required(name)?)
    }

    pub fn take_optional_id(&self, name: &str, kind: &Kind) -> Result<Option<String>> {
        self.text(name).map(|id| self.native(kind, &id)).transpose()
    }

    pub fn take_ids(&self, name: &str, kind: &Kind) -> Result<Vec<String>> {
        self.texts(name).iter().map(|id| self.native(kind, id)).collect()
    }

    /// Replaces each native id in a message by its long form, which is the one that the client knows.
    pub fn with_long_ids(&self, message: &str) -> String {
        let is_apart = |char: char| !char.is_ascii_alphanumeric() && char != '-';
        let replaced = |piece: &str| {
            let word = piece.trim_end_matches(is_apart);
            let (prefix, digits) = word.split_once('-')?;
            let (_, kind) = KINDS.iter().find(|(_, kind)| kind.native == prefix)?;
            Some(self.numbered(kind, digits.parse().ok()?) + &piece[word.len()..])
        };
        message.split_inclusive(is_apart).map(|piece| replaced(piece).unwrap_or_else(|| piece.into())).collect()
    }

    pub fn account(&self) -> String {
        format!("{:012}", self.key.account)
    }

    pub fn region(&self) -> &str {
        &self.key.region
    }

    pub fn arn(&self, service: &str, resource: &str) -> String {
        format!("arn:aws:{service}:{}:{}:{resource}", self.region(), self.account())
    }

    /// Returns the letters of the zones.
    pub fn zones(&self) -> Vec<String> {
        self.cloud.zones().0
    }

    pub fn zone_name(&self, letter: &str) -> String {
        format!("{}{letter}", self.region())
    }

    pub fn zone_id(&self, letter: &str) -> String {
        api::aws::long_id::of_zone(self.region(), letter)
    }

    /// Returns the letter of the zone with this name or id.
    pub fn zone(&self, text: &str) -> Result<String> {
        let zones = self.zones();
        let found = zones.iter().find(|letter| self.zone_name(letter) == text || self.zone_id(letter) == text);
        found.cloned().ok_or_else(|| {
            let names: Vec<String> = zones.iter().map(|letter| self.zone_name(letter)).collect();
            Error::invalid("AvailabilityZone", text, names.join(" or "))
        })
    }

    pub fn take_zone(&self, name: &str) -> Result<Option<String>> {
        self.text(name).map(|text| self.zone(&text)).transpose()
    }
}
