//! Single sign-on by OpenID Connect: the authorization code flow with PKCE (ADR 0072).
//!
//! ```text
//!   begin:  secret ──► cookie;  state, nonce, challenge ──► provider
//!   finish: cookie + code ──► ID token ──► claims ──► first rule that fits ──► user with a token
//! ```
//! State, nonce and verifier are derived from the secret, so any controller can finish, and none remembers anything.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use api::{error::ApiError, share::Slots, token::user_token};
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use model::{Actor, Command, Digest, Reply, Role, State, UserCommand};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::Mutex;

use crate::{
    config::random,
    core::{Core, origin::Origin, url::encoded},
};

mod https;
mod id_token;
#[cfg(test)]
mod mock;
#[cfg(test)]
mod tests;

/// Limits the codes that are being exchanged at the provider, in all and for one address: anybody can bring one.
const AT_ONCE: usize = 32;
const OF_AN_ADDRESS: usize = 8;
/// Time for which the provider's description of itself is kept, or the failure to get it: anybody can begin a sign-in.
const CACHED: Duration = Duration::from_secs(2);
/// Ends the secret of a sign-in that asks for the scope `groups` although the operator has not named it.
const GUESSED: char = '.';

pub(crate) struct SignOn {
    core: Arc<Core>,
    file: PathBuf,
    turns: Slots<Option<Origin>>,
    /// Its lock lets one call ask the provider, while the others wait for that answer.
    discovery: Arc<Mutex<Option<Discovery>>>,
}

struct Discovery {
    issuer: String,
    at: Instant,
    found: Result<Arc<(https::Client, Provider)>, String>,
}

/// The operator's OIDC configuration file, explained in `docs/operating/single-sign-on.md`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Config {
    issuer: String,
    client: String,
    secret: String,
    console: String,
    ca: Option<PathBuf>,
    scopes: Option<String>,
    claim: Option<String>,
    rule: Vec<Rule>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rule {
    value: String,
    role: String,
    tenant: Option<String>,
}

/// The provider's metadata (OpenID Connect Discovery 1.0, section 3).
#[derive(Deserialize)]
struct Provider {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
    userinfo_endpoint: Option<String>,
    scopes_supported: Option<Vec<String>>,
}

/// What the browser brings back from the provider (RFC 6749, section 4.1.2). Absent values are empty.
#[derive(Clone, Copy, Default)]
pub(crate) struct Answer<'a> {
    pub state: &'a str,
    pub code: &'a str,
    pub error: &'a str,
    pub description: &'a str,
}

impl Answer<'_> {
    /// Returns whether the provider refused a scope that was only guessed. Keycloak lists the scopes of all clients of a realm.
    pub fn refuses_guess(&self, secret: &str) -> bool {
        self.error == "invalid_scope" && secret.ends_with(GUESSED) && self.state == derived(secret, "state")
    }
}

impl SignOn {
    /// Checks the file. The provider need not be up.
    pub async fn new(core: &Arc<Core>, file: &Path) -> Result<Self> {
        Config::load(file).await?;
        let turns = Slots::new(AT_ONCE, OF_AN_ADDRESS);
        Ok(Self { core: core.clone(), file: file.into(), turns, discovery: Arc::default() })
    }

    /// Returns the secret for the browser to keep, and the provider's page to send it to. With `may_guess`, the default scopes
    /// include `groups` unless the provider's list lacks it: some providers give groups only then, and others refuse it.
    pub async fn begin(&self, may_guess: bool) -> Result<(String, String), ApiError> {
        let (config, found) = self.discover().await?;
        let has_groups = found.1.scopes_supported.as_ref().is_none_or(|all| all.iter().any(|scope| scope == "groups"));
        let guesses = may_guess && has_groups && config.scopes.is_none();
        let mut secret = BASE64_URL_SAFE_NO_PAD.encode(random().map_err(failed)?);
        secret.extend(guesses.then_some(GUESSED));
        let challenge = ring::digest::digest(&ring::digest::SHA256, derived(&secret, "verifier").as_bytes());
        let query = form(&[
            ("response_type", "code"),
            ("client_id", &config.client),
            ("redirect_uri", &config.way_back()),
            ("scope", &config.scopes(&secret)),
            ("state", &derived(&secret, "state")),
            ("nonce", &derived(&secret, "nonce")),
            ("code_challenge", &BASE64_URL_SAFE_NO_PAD.encode(challenge)),
            ("code_challenge_method", "S256"),
        ]);
        let page = &found.1.authorization_endpoint;
        Ok((secret, format!("{page}{}{query}", if page.contains('?') { '&' } else { '?' })))
    }

    /// Returns a token of the person who came back with this answer.
    pub async fn finish(&self, from: Option<Origin>, secret: &str, answer: Answer<'_>) -> Result<String, ApiError> {
        let Answer { state, code, error, description } = answer;
        // First, so that a link from a stranger cannot put its text on the page.
        if secret.is_empty() || state != derived(secret, "state") {
            return Err(ApiError::unauthenticated("this sign-in was not begun in this browser, or took too long"));
        }
        if code.is_empty() || !error.is_empty() {
            let why = format!("the provider has not let you in{}", https::reason(error, description));
            return Err(self.logged(ApiError::unauthenticated(why)));
        }
        let _turn = self.turns.take(from).ok_or_else(|| busy(()))?;
        let (config, found) = self.discover().await?;
        let claims = config
            .claims(
                &found.0,
                &found.1,
                secret,
                code,
                [self.core.replica.now().0, raft::wall_millis()].map(|it| it / 1000),
            )
            .await;
        let claims = claims
            .map_err(|error| self.logged(ApiError::unauthenticated(format!("single sign-on failed: {error:#}"))))?;
        if claims[config.claim()].is_null() {
            let (claim, scopes) = (config.claim(), config.scopes(secret));
            return Err(self.logged(ApiError::forbidden(format!(
                "the provider sent no claim '{claim}' for the scopes '{scopes}', which gives no role in this cloud; \
                 if it has that claim for you, the operator must add it to the client there, or set 'scopes'"
            ))));
        }
        self.core.linearize().await?;
        let role = self.core.replica.read(|state| config.role(state, &claims))?;
        let identity = Digest::of(format!("{} {}", config.issuer, claims["sub"]).as_bytes());
        self.core.sign_ins.take(identity.to_string(), 1).map_err(busy)?;
        let (name, secret) = (user_name(&claims, identity), random().map_err(failed)?);
        let command = Command::User(UserCommand::SignOn { identity, name, role, token: Digest::of(&secret) });
        match self.core.propose(Actor::System, command).await?.applied? {
            Reply::Token(index) => Ok(user_token(secret, index)),
            reply => Err(ApiError::internal(format!("a sign-on replied {reply}"))),
        }
    }

    /// Logs why a sign-in failed, at a limited rate: anybody can cause it.
    fn logged(&self, error: ApiError) -> ApiError {
        if self.core.refusals.take("a sign-on".into(), 1).is_ok() {
            tracing::warn!(error = error.message, "a single sign-on failed");
        }
        error
    }

    async fn discover(&self) -> Result<(Config, Arc<(https::Client, Provider)>), ApiError> {
        let found = async {
            let config = Config::load(&self.file).await?;
            let mut last = self.discovery.clone().lock_owned().await;
            // This goes on when the caller hangs up, so that hanging up does not get around the cache.
            let asked = tokio::spawn(async move {
                let discovery = match last.take().filter(|it| it.issuer == config.issuer && it.at.elapsed() < CACHED) {
                    Some(fresh) => fresh,
                    None => {
                        let found = config.provider().await.map(Arc::new).map_err(|error| format!("{error:#}"));
                        Discovery { issuer: config.issuer.clone(), at: Instant::now(), found }
                    }
                };
                last.insert(discovery).found.clone().map(|found| (config, found))
            });
            asked.await?.map_err(anyhow::Error::msg)
        };
        found.await.map_err(|error| {
            if self.core.refusals.take("single sign-on".into(), 1).is_ok() {
                tracing::warn!(error = format!("{error:#}"), "single sign-on does not work");
            }
            ApiError::new(
                "unavailable",
                "single sign-on does not work now, and the controller's log says why; tokens still do",
            )
        })
    }
}

impl Config {
    async fn load(file: &Path) -> Result<Self> {
        let name = file.display();
        let path = file.to_owned();
        let text = tokio::task::spawn_blocking(|| api::text::read(path))
            .await?
            .with_context(|| format!("cannot read {name}"))?;
        // The whole error would quote the line, which may hold the secret.
        let config: Self = toml::from_str(&text).map_err(|error| anyhow::anyhow!("{name}: {}", error.message()))?;
        ensure!(
            config.issuer.starts_with("https://"),
            "{name}: issuer is '{}', but must begin with https://",
            config.issuer
        );
        for rule in &config.rule {
            let allowed = "operator or auditor without a tenant, or admin, member or reader with one";
            ensure!(rule.role(model::TenantId(0)).is_some(), "{name}: role is '{}', but must be {allowed}", rule.role);
        }
        Ok(config)
    }

    async fn provider(&self) -> Result<(https::Client, Provider)> {
        let client = https::Client::new(self.ca.as_deref()).await?;
        let url = format!("{}/.well-known/openid-configuration", self.issuer.trim_end_matches('/'));
        let provider: Provider = serde_json::from_value(client.fetch_json(&url, None, None).await?)?;
        ensure!(provider.issuer == self.issuer, "the provider calls itself '{}'", provider.issuer);
        Ok((client, provider))
    }

    fn way_back(&self) -> String {
        format!("{}/login/done", self.console.trim_end_matches('/'))
    }

    fn claim(&self) -> &str {
        self.claim.as_deref().unwrap_or("groups")
    }

    /// Returns the scopes of the sign-in with this secret.
    fn scopes(&self, secret: &str) -> String {
        let email = if self.claim() == "email" { " email" } else { "" };
        let groups = if secret.ends_with(GUESSED) { " groups" } else { "" };
        self.scopes.clone().unwrap_or_else(|| format!("openid profile{email}{groups}"))
    }

    /// Exchanges the authorization code for the person's claims. `now` is the cloud's time and this machine's, in Unix seconds:
    /// either can be the one that is off.
    async fn claims(
        &self,
        client: &https::Client,
        provider: &Provider,
        secret: &str,
        code: &str,
        now: [u64; 2],
    ) -> Result<Value> {
        let login =
            format!("Basic {}", BASE64_STANDARD.encode(format!("{}:{}", encoded(&self.client), encoded(&self.secret))));
        let asked = form(&[
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", &self.way_back()),
            ("code_verifier", &derived(secret, "verifier")),
        ]);
        let tokens = client.fetch_json(&provider.token_endpoint, Some(login), Some(asked)).await?;
        let keys = client.fetch_json(&provider.jwks_uri, None, None).await?;
        let expected =
            id_token::Expected { issuer: &self.issuer, client: &self.client, nonce: &derived(secret, "nonce"), now };
        let claims = id_token::verify(tokens["id_token"].as_str().unwrap_or_default(), &keys, &expected)?;
        let Some(url) = provider.userinfo_endpoint.as_ref().filter(|_| claims[self.claim()].is_null()) else {
            return Ok(claims);
        };
        let more = client
            .fetch_json(url, tokens["access_token"].as_str().map(|token| format!("Bearer {token}")), None)
            .await?;
        ensure!(more["sub"] == claims["sub"], "the provider's user info is of another person");
        Ok(more)
    }

    fn role(&self, state: &State, claims: &Value) -> Result<Role, ApiError> {
        if self.claim() == "email" && claims["email_verified"] != true {
            return Err(ApiError::forbidden("the provider has not verified your e-mail address"));
        }
        let claim = &claims[self.claim()];
        let values = claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice);
        let role = |rule: &Rule| match &rule.tenant {
            Some(name) => rule.role(state.tenant_named(name)?.id),
            None => rule.role(model::TenantId(0)),
        };
        let found = self.rule.iter().filter(|rule| values.iter().any(|value| *value == rule.value)).find_map(role);
        found.ok_or_else(|| {
            ApiError::forbidden(format!("your claim '{}' is {claim}, which gives no role in this cloud", self.claim()))
        })
    }
}

impl Rule {
    fn role(&self, tenant: model::TenantId) -> Option<Role> {
        let all = [Role::Operator, Role::Auditor, Role::Admin(tenant), Role::Member(tenant), Role::Reader(tenant)];
        all.into_iter().find(|role| role.to_string() == self.role && role.tenant().is_some() == self.tenant.is_some())
    }
}

/// Makes a name such as `ann.3fa85f64`. People may choose the first part at their provider, but not the second.
fn user_name(claims: &Value, identity: Digest) -> String {
    let given = claims["preferred_username"].as_str().or(claims["sub"].as_str()).unwrap_or_default();
    let given = given.chars().take(40).collect::<String>().to_ascii_lowercase();
    let words = given.split(|letter: char| !letter.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    words.chain([&identity.to_string()[..8]]).collect::<Vec<_>>().join(".")
}

fn derived(secret: &str, purpose: &str) -> String {
    BASE64_URL_SAFE_NO_PAD
        .encode(blake3::derive_key("trefoil single sign-on, version 1", format!("{purpose} {secret}").as_bytes()))
}

fn form(pairs: &[(&str, &str)]) -> String {
    pairs.iter().map(|(name, value)| format!("{name}={}", encoded(value))).collect::<Vec<_>>().join("&")
}

fn busy<E>(_: E) -> ApiError {
    ApiError::overloaded("too many sign-ins are under way: try again")
}

fn failed(error: anyhow::Error) -> ApiError {
    ApiError::internal(error.to_string())
}
