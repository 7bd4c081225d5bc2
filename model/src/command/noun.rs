//! Kinds of things that a refusal can be about, by the word that people read.
//!
//! On disk and between controllers a noun is its word, so that adding one changes no stored reply.

use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum Noun {
    Address,
    Balancer,
    Cluster,
    Controller,
    FloatingIp,
    SecurityGroup,
    Image,
    Network,
    Node,
    Setting,
    Parameter,
    Flavor,
    Tenant,
    User,
    Token,
    Vm,
}

impl Noun {
    pub(crate) const ALL: [Self; 16] = [
        Self::Address,
        Self::Balancer,
        Self::Cluster,
        Self::Controller,
        Self::FloatingIp,
        Self::SecurityGroup,
        Self::Image,
        Self::Network,
        Self::Node,
        Self::Setting,
        Self::Parameter,
        Self::Flavor,
        Self::Tenant,
        Self::User,
        Self::Token,
        Self::Vm,
    ];

    const fn word(self) -> &'static str {
        match self {
            Self::Address => "address",
            Self::Balancer => "lb",
            Self::Cluster => "cluster",
            Self::Controller => "controller",
            Self::FloatingIp => "floating-ip",
            Self::SecurityGroup => "security-group",
            Self::Image => "image",
            Self::Network => "network",
            Self::Node => "node",
            Self::Setting => "setting",
            Self::Parameter => "parameter",
            Self::Flavor => "flavor",
            Self::Tenant => "tenant",
            Self::User => "user",
            Self::Token => "token",
            Self::Vm => "vm",
        }
    }

    /// Returns whether the key of such a row tells its tenant, also when the row is gone.
    pub const fn names_its_owner(self) -> bool {
        matches!(self, Self::Parameter | Self::Tenant)
    }

    /// Returns whether people choose the names of this kind, so that a missing one may come to exist. The other kinds have
    /// ids that the state mints: a missing id stays missing.
    pub(crate) const fn may_come_to_exist(self) -> bool {
        match self {
            Self::Address | Self::Setting | Self::Parameter | Self::Flavor | Self::User | Self::Token => true,
            Self::Balancer
            | Self::Cluster
            | Self::Controller
            | Self::FloatingIp
            | Self::SecurityGroup
            | Self::Image
            | Self::Network
            | Self::Node
            | Self::Tenant
            | Self::Vm => false,
        }
    }
}

impl fmt::Display for Noun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

impl From<Noun> for String {
    fn from(noun: Noun) -> Self {
        noun.word().into()
    }
}

impl TryFrom<String> for Noun {
    type Error = String;

    fn try_from(word: String) -> Result<Self, String> {
        Self::ALL.into_iter().find(|noun| noun.word() == word).ok_or_else(|| format!("'{word}' is no noun"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::{decode, encode};

    #[test]
    fn a_noun_is_stored_as_its_word() {
        for noun in Noun::ALL {
            let bytes = encode(&noun);
            assert_eq!(bytes, encode(&noun.to_string()));
            assert_eq!(decode::<Noun>(&bytes).unwrap(), noun);
        }
        assert!(decode::<Noun>(&encode("unicorn")).is_err());
    }
}
