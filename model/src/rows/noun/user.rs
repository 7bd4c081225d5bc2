//! Users, their roles and their tokens. `crate::access` says what each role may ask for.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Digest, TenantId, Timestamp};

/// The rights of a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// May do everything, in every tenant.
    Operator,
    /// Changes the resources of one tenant.
    Member(TenantId),
    /// A member who also manages the tenant's users.
    Admin(TenantId),
    /// Sees the resources of one tenant.
    Reader(TenantId),
    /// A reader who adds and removes servers of load balancers: for `trefoil lb autoscale`.
    Scaler(TenantId),
    /// Sees the whole cloud.
    Auditor,
}

impl Role {
    /// Returns the tenant that the role is confined to; `None` for a role that sees all tenants.
    pub fn tenant(self) -> Option<TenantId> {
        match self {
            Self::Member(id) | Self::Admin(id) | Self::Reader(id) | Self::Scaler(id) => Some(id),
            Self::Operator | Self::Auditor => None,
        }
    }

    /// Returns whether this role may see the rows of `tenant`.
    pub fn sees(self, tenant: TenantId) -> bool {
        self.tenant().is_none_or(|own| own == tenant)
    }

    /// Returns whether this role may create and delete users of the `other` role, and delete their tokens.
    pub fn manages(self, other: Self) -> bool {
        self == Self::Operator || other.tenant().is_some_and(|tenant| self == Self::Admin(tenant))
    }

    /// Returns the role of an access key for `tenant`. It reaches no other tenant and manages nobody.
    #[must_use]
    pub fn in_tenant(self, tenant: TenantId) -> Self {
        match self {
            Self::Operator => Self::Member(tenant),
            Self::Member(own) | Self::Admin(own) => Self::Member(own),
            Self::Auditor => Self::Reader(tenant),
            Self::Reader(own) | Self::Scaler(own) => Self::Reader(own),
        }
    }

    /// Returns the effective role of a token with this scope.
    #[must_use]
    pub fn within(self, scope: Scope) -> Self {
        match scope {
            Scope::All | Scope::Join => self,
            Scope::Read | Scope::Metrics | Scope::Link => self.tenant().map_or(Self::Auditor, Self::Reader),
        }
    }
}

/// Prints the word that people type.
impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Operator => "operator",
            Self::Member(_) => "member",
            Self::Admin(_) => "admin",
            Self::Reader(_) => "reader",
            Self::Scaler(_) => "scaler",
            Self::Auditor => "auditor",
        })
    }
}

/// A person or a program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub name: String,
    pub role: Role,
    /// Oldest first.
    pub tokens: Vec<Token>,
    pub created_at: Timestamp,
    /// No token of the user lasts beyond this time.
    pub expires_at: Option<Timestamp>,
    /// The digest of issuer and subject, for a user of single sign-on.
    pub identity: Option<Digest>,
    /// The user who created it; empty if that is not known. It ends in `~deleted` once that user is gone.
    pub created_by: String,
    pub sign_on: Option<SignOnDetails>,
    /// The person from single sign-on who created it, directly or through others, unless somebody else has extended it.
    pub depends_on: Option<Sponsor>,
}

/// One user of a person from single sign-on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sponsor {
    pub identity: Digest,
    pub user: String,
}

/// What the last single sign-on of a user said.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignOnDetails {
    /// The person's name at the provider.
    pub display_name: String,
    /// The digest of the rule that gave the role. The user ends with that rule.
    pub rule: Digest,
}

impl User {
    pub fn token_with(&self, fingerprint: u64) -> Option<&Token> {
        self.tokens.iter().find(|token| token.fingerprint() == fingerprint)
    }

    /// Returns the person whose sign-on gives this user its rights, if one does.
    pub(crate) fn sponsor(&self) -> Option<Sponsor> {
        let own = self.identity.map(|identity| Sponsor { identity, user: self.name.clone() });
        own.or_else(|| self.depends_on.clone())
    }

    /// Returns the horizon that a token would have if this user never ended.
    pub(crate) fn own_horizon(&self, token: &Token) -> Option<Timestamp> {
        let Origin { own_end, own_limit, stands_in, .. } = token.origin;
        let earlier = token.horizon().filter(|end| Some(*end) != self.expires_at);
        [earlier, own_limit, own_end.filter(|_| !stands_in)].into_iter().flatten().min()
    }

    /// Returns the role that one of the user's tokens has.
    pub fn role_of(&self, token: &Token) -> Role {
        token.access_key.as_ref().map_or(self.role, |key| self.role.in_tenant(key.tenant)).within(token.scope)
    }

    /// Makes a user with one token, named `first`, that lasts as long as the user.
    pub(crate) fn new(name: &str, role: Role, digest: Digest, now: Timestamp, expires_at: Option<Timestamp>) -> Self {
        let first = Token {
            name: "first".into(),
            digest,
            scope: Scope::All,
            created_at: now,
            expires_at,
            session_of: None,
            access_key: None,
            origin: Origin::default(),
        };
        let (identity, created_by, sign_on, depends_on) = Default::default();
        Self {
            name: name.into(),
            role,
            tokens: vec![first],
            created_at: now,
            expires_at,
            identity,
            created_by,
            sign_on,
            depends_on,
        }
    }

    /// Returns what the user's keys are stored under. A user of single sign-on is removed between sessions, and another person
    /// may get the name. So that user's keys go by the identity.
    pub(crate) fn keyring(&self) -> Digest {
        self.identity.unwrap_or_else(|| Digest(blake3::derive_key("trefoil ssh keys", self.name.as_bytes())))
    }
}

/// A public key that a user has stored. New machines of that user get it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SshKey {
    pub name: String,
    /// A line of `authorized_keys`.
    pub key: String,
    pub created_at: Timestamp,
}

/// A secret by which a user is known. The state keeps only its digest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub name: String,
    pub digest: Digest,
    pub scope: Scope,
    pub created_at: Timestamp,
    pub expires_at: Option<Timestamp>,
    /// The name of the token that signed in, for a session of the web console. Deleting that token ends the session.
    pub session_of: Option<String>,
    /// Set if this token is an access key. Nobody is shown such a token.
    pub access_key: Option<crate::AccessKey>,
    /// Empty for the first token of a user, and below feature level 3.
    pub origin: Origin,
}

/// Where a token comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The name of the token that made it.
    pub made_by: String,
    /// The latest end that its maker could give. No renewal goes beyond it.
    pub limit: Option<Timestamp>,
    /// It only stands in for its maker, as a session, a sign-in link or an invitation does.
    pub stands_in: bool,
    /// The end that was asked for. An extension of the user moves the token's end no further. From feature level 4.
    pub own_end: Option<Timestamp>,
    /// What `limit` would be if the user never ended. From feature level 4.
    pub own_limit: Option<Timestamp>,
}

impl Token {
    /// Ends the name under which a renewed token's old secret is kept. No other name contains `~`.
    pub(crate) const OLD_SUFFIX: &str = "~old";

    /// Returns a short number that distinguishes this token from its user's other tokens. It takes fewer bytes than the name.
    pub fn fingerprint(&self) -> u64 {
        let [a, b, c, d, e, f, g, h, ..] = self.digest.0;
        u64::from_le_bytes([a, b, c, d, e, f, g, h])
    }

    /// Returns whether a person can use it with all of the user's rights.
    pub(crate) fn has_all_rights(&self) -> bool {
        self.scope == Scope::All && self.access_key.is_none()
    }

    /// Returns the latest end of the tokens and users that it makes.
    pub fn horizon(&self) -> Option<Timestamp> {
        if self.origin.stands_in { self.origin.limit } else { self.expires_at }
    }

    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.expires_at.is_some_and(|end| end <= now)
    }
}

crate::words! {
    /// The part of its user's rights that a token has.
    #[derive(Serialize, Deserialize)]
    Scope {
        All = "all",
        Read = "read",
        /// Reads `/metrics` and nothing else.
        Metrics = "metrics",
        /// Signs in to the web console once, with all rights.
        Link = "link",
        /// An invitation: it adds servers, and does nothing else (ADR 0083). Needs feature level 5.
        Join = "join",
    }
}
