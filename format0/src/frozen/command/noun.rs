//! The kinds of resource that a rejection names.

use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum Noun {
    Address,
    Cluster,
    Controller,
    Image,
    Network,
    Node,
    Setting,
    Tag,
    Template,
    Tenant,
    User,
    Vm,
}

impl Noun {
    const ALL: [Self; 12] = [
        Self::Address,
        Self::Cluster,
        Self::Controller,
        Self::Image,
        Self::Network,
        Self::Node,
        Self::Setting,
        Self::Tag,
        Self::Template,
        Self::Tenant,
        Self::User,
        Self::Vm,
    ];

    const fn word(self) -> &'static str {
        match self {
            Self::Address => "address",
            Self::Cluster => "cluster",
            Self::Controller => "controller",
            Self::Image => "image",
            Self::Network => "network",
            Self::Node => "node",
            Self::Setting => "setting",
            Self::Tag => "tag",
            Self::Template => "template",
            Self::Tenant => "tenant",
            Self::User => "user",
            Self::Vm => "vm",
        }
    }

    pub(crate) const fn may_come_to_exist(self) -> bool {
        match self {
            Self::Address | Self::Setting | Self::Tag | Self::Template | Self::User => true,
            Self::Cluster | Self::Controller | Self::Image | Self::Network | Self::Node | Self::Tenant | Self::Vm => {
                false
            }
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
