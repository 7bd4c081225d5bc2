//! The kinds of resource that a rejection can be about, each with the word that users see.
//!
//! A noun is encoded as its word, on disk and between controllers, so that adding one changes no stored reply.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! nouns {
    ($($Noun:ident = $word:literal,)*) => {
        /// A kind of thing.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(into = "String", try_from = "String")]
        pub enum Noun {
            $($Noun,)*
        }

        impl Noun {
            pub(crate) const ALL: [Self; [$($word),*].len()] = [$(Self::$Noun),*];

            /// Returns the word that people read and that is stored.
            pub const fn word(self) -> &'static str {
                match self {
                    $(Self::$Noun => $word,)*
                }
            }
        }
    };
}

nouns! {
    Address = "address",
    Balancer = "lb",
    Cluster = "cluster",
    Controller = "controller",
    FloatingIp = "floating-ip",
    SecurityGroup = "security-group",
    Image = "image",
    Network = "network",
    Node = "node",
    Setting = "setting",
    Parameter = "parameter",
    Flavor = "flavor",
    Tenant = "tenant",
    User = "user",
    Token = "token",
    Vm = "vm",
    Volume = "volume",
    VolumeSnapshot = "volume-snapshot",
    StoragePool = "storage-pool",
    SshKey = "ssh-key",
    KeyPair = "key-pair",
    Subnet = "subnet",
    RouteTable = "route-table",
    InternetGateway = "internet-gateway",
    NatGateway = "nat-gateway",
    TargetGroup = "target-group",
    LaunchTemplate = "launch-template",
    ScalingGroup = "scaling-group",
    SecurityRule = "security-rule",
    AclEntry = "acl-entry",
    Listener = "listener",
    DeviceClass = "device-class",
    Receiver = "receiver",
    Silence = "silence",
    NodeRun = "node-run",
}

impl Noun {
    /// Returns whether the key of a row of this kind identifies its tenant, even after the row is deleted.
    pub const fn names_its_owner(self) -> bool {
        matches!(self, Self::Parameter | Self::Tenant)
    }

    /// Returns whether users choose the names of this kind, so that a missing name may exist later. The other kinds have ids that
    /// the state allocates, and a missing id stays missing.
    pub(crate) const fn may_come_to_exist(self) -> bool {
        matches!(
            self,
            Self::Address
                | Self::Setting
                | Self::Parameter
                | Self::Flavor
                | Self::User
                | Self::Token
                | Self::SshKey
                | Self::SecurityRule
                | Self::AclEntry
                | Self::Listener
                | Self::DeviceClass
                | Self::Receiver
        )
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
