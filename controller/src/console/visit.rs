//! One request for a page: the user, the values in the URL and the form, and API calls on that user's behalf.

use std::sync::{Mutex, MutexGuard, PoisonError};

use api::{Method, RequestId, calls, error::ApiError, proto};
use bytes::Bytes;
use hyper::{Uri, header::HeaderValue};
use model::{Role, Scope, TenantId};
use prost::Message;

use super::{Action, dialog::Dialog, merge::Present, units::Unit, wording::Control};
use crate::{
    core::url::encoded,
    http::{self, Api, Asked, Fields},
};

/// Rows per page, however large the cloud is.
pub(super) const ROWS: usize = 50;
/// Limits the API calls that fill one page. Each call scans a few thousand rows, and the next page continues where this one ended.
const MAX_CALLS: usize = 64;

pub(super) struct Visit<'a> {
    pub api: &'a Api,
    pub token: Option<HeaderValue>,
    pub path: String,
    query: Fields,
    pub user: proto::User,
    /// The tenants that the user sees.
    pub tenants: Vec<proto::Tenant>,
    /// The fields of a submitted form that was refused. `refusals` has the reasons.
    pub form: Fields,
    pub refusals: Vec<ApiError>,
    /// The fields as the browser has sent them.
    pub posted: Fields,
    /// The question that must be answered before the form's call is made.
    pub dialog: Option<Dialog>,
    /// What the form's call has answered, if no page shows that.
    pub answer: Option<String>,
    /// The fields that the submitted form shows. Drawing its page notes them.
    controls: Mutex<Vec<Control>>,
    /// Label and text of a secret that the form has made.
    pub secret: Option<(String, String)>,
    /// How far the form's call has come, if it must be made again to go on.
    pub unfinished: Option<proto::Progress>,
    /// What the submitted form would show now, if it is filled from a thing.
    pub present: Mutex<Present>,
}

/// One page of a list, and the cursor of the next page. The cursor is empty after the last page.
pub(super) type Rows<T> = (Vec<T>, String);

impl<'a> Visit<'a> {
    pub fn new(api: &'a Api, uri: &Uri, token: Option<HeaderValue>) -> Self {
        let query = http::pairs(uri.query().unwrap_or_default()).collect();
        let (user, tenants, form, refusals) = Default::default();
        Self {
            api,
            token,
            path: uri.path().into(),
            query,
            user,
            tenants,
            form,
            refusals,
            posted: Fields::new(),
            dialog: None,
            answer: None,
            controls: Mutex::default(),
            secret: None,
            unfinished: None,
            present: Mutex::default(),
        }
    }

    pub async fn read_tenants(&mut self) {
        let any_age = Some(proto::Consistency { stale: true });
        let tenants = self
            .read(calls::ListTenants, proto::ListRequest { limit: 1000, consistency: any_age, ..Default::default() });
        self.tenants = tenants.await.map(|reply: proto::ListTenantsReply| reply.tenants).unwrap_or_default();
    }

    pub fn present(&self) -> MutexGuard<'_, Present> {
        self.present.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn controls(&self) -> MutexGuard<'_, Vec<Control>> {
        self.controls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the unit of a field of the submitted form.
    pub fn unit_of(&self, field: &str) -> Unit {
        Unit::of(self.sent("_unit").filter(|_| field == "value").unwrap_or(field))
    }

    /// Makes this a request for another page.
    pub fn go_to(&mut self, place: &str) {
        let (path, query) = place.split_once('?').unwrap_or((place, ""));
        (self.path, self.query) = (path.into(), http::pairs(query).collect());
    }

    /// Returns a query parameter of the URL; empty if it is absent.
    pub fn asked(&self, name: &str) -> &str {
        find(&self.query, name).unwrap_or_default()
    }

    /// Returns a value of the form that was sent.
    pub fn sent(&self, name: &str) -> Option<&str> {
        find(&self.form, name)
    }

    /// Returns the one tenant that the page is about: the chosen one, or the only one that the user sees.
    pub fn tenant(&self) -> Option<&str> {
        match (self.asked("tenant"), &self.tenants[..]) {
            ("", [only]) => Some(&only.name),
            ("", _) => None,
            (chosen, _) => Some(chosen),
        }
    }

    pub fn sees_all(&self) -> bool {
        self.user.tenant.is_empty()
    }

    /// Refuses a page that is about the whole cloud to a tenant's user.
    pub fn must_see_all(&self) -> Result<(), ApiError> {
        self.sees_all().then_some(()).ok_or_else(|| ApiError::forbidden("this page needs the role operator or auditor"))
    }

    pub fn is_operator(&self) -> bool {
        self.user.role == "operator"
    }

    /// Decides only which buttons are shown; the API decides what is done.
    pub fn may_change(&self) -> bool {
        ["operator", "admin", "member"].contains(&self.user.role.as_str()) && self.user.suspension.is_empty()
    }

    /// Returns whether the user's role has the right that the call declares. Like `may_change`, it decides only what is shown.
    pub fn may_call(&self, action: &Action) -> bool {
        let own = TenantId(0);
        let roles =
            [Role::Operator, Role::Auditor, Role::Admin(own), Role::Member(own), Role::Scaler(own), Role::Reader(own)];
        let role = roles.into_iter().find(|role| role.to_string() == self.user.role);
        role.is_some_and(|role| role.reaches(Scope::All, action.call.right) && role.has(action.call.right))
    }

    /// Returns the address of another page, for the same tenant.
    pub fn link(&self, place: &str) -> String {
        if let Some((page, part)) = place.split_once('#') {
            return format!("{}#{part}", self.link(page));
        }
        match self.asked("tenant") {
            "" => place.into(),
            _ if place.contains("tenant=") => place.into(),
            tenant => format!("{place}{}tenant={}", if place.contains('?') { '&' } else { '?' }, encoded(tenant)),
        }
    }

    pub fn here(&self) -> String {
        self.here_with("", "")
    }

    /// Returns this page's URL with one query parameter replaced. A list then starts at its first page.
    pub fn here_with(&self, name: &str, value: &str) -> String {
        let stays = |pair: &(&str, &str)| pair.0 != "open" && (name.is_empty() || ![name, "after"].contains(&pair.0));
        let kept = self.query.iter().map(|(name, value)| (name.as_str(), value.as_str())).filter(stays);
        let pairs = kept.chain([(name, value)]).filter(|pair| !pair.1.is_empty());
        let query: Vec<_> = pairs.map(|(name, value)| format!("{}={}", encoded(name), encoded(value))).collect();
        format!("{}{}{}", self.path, if query.is_empty() { "" } else { "?" }, query.join("&"))
    }

    pub fn named(&self, name: &str) -> proto::NamedRef {
        proto::NamedRef { tenant: self.asked("tenant").into(), name: name.into(), stale: false }
    }

    pub fn listing(&self) -> proto::ListRequest {
        proto::ListRequest { tenant: self.asked("tenant").into(), ..Default::default() }
    }

    pub async fn read<B: Message, R: Message + Default>(&self, method: Method<B, R>, body: B) -> Result<R, ApiError> {
        decoded(self.call(method.name, None, body.encode_to_vec()).await?)
    }

    pub async fn change<B: Message, R: Message + Default>(
        &self,
        method: Method<B, R>,
        id: RequestId,
        body: B,
    ) -> Result<R, ApiError> {
        decoded(self.call(method.name, Some(id), body.encode_to_vec()).await?)
    }

    /// Makes the call of a form.
    pub async fn submit(&self, method: &str, id: RequestId, asked: &Asked) -> Result<Bytes, ApiError> {
        let id = HeaderValue::from_str(&id.to_string()).ok();
        let revision = HeaderValue::from_str(&self.present().revision).ok();
        let revision = revision.filter(|it| !it.is_empty() && crate::service::takes_revision(method));
        let headers = [self.token.as_ref(), id.as_ref(), None, revision.as_ref()];
        let mut replies = self.api.send_request(method, headers, asked).await?;
        replies.message().await?.ok_or_else(|| ApiError::internal("a call had no answer"))
    }

    async fn call(&self, method: &str, id: Option<RequestId>, body: Vec<u8>) -> Result<Bytes, ApiError> {
        let id = id.and_then(|id| HeaderValue::from_str(&id.to_string()).ok());
        let mut replies = self.api.send(method, self.token.as_ref(), id.as_ref(), body).await?;
        replies.message().await?.ok_or_else(|| ApiError::internal("a call had no answer"))
    }

    /// Reads up to `most` rows from the page's cursor on. `ask` builds a request from a cursor and a limit.
    pub async fn rows<B: Message, R: Message + Default, T>(
        &self,
        method: Method<B, R>,
        most: usize,
        ask: impl Fn(String, u32) -> B,
        split: impl Fn(R) -> Rows<T>,
    ) -> Result<Rows<T>, ApiError> {
        self.rows_after(self.asked("after"), method, most, ask, split).await
    }

    /// Works like `rows`, from another cursor on.
    pub async fn rows_after<B: Message, R: Message + Default, T>(
        &self,
        after: &str,
        method: Method<B, R>,
        most: usize,
        ask: impl Fn(String, u32) -> B,
        split: impl Fn(R) -> Rows<T>,
    ) -> Result<Rows<T>, ApiError> {
        let (mut rows, mut next) = (Vec::new(), after.to_owned());
        for _ in 0..MAX_CALLS {
            let reply = self.read(method, ask(next, (most - rows.len()) as u32)).await?;
            let (more, after) = split(reply);
            rows.extend(more);
            next = after;
            if next.is_empty() || rows.len() >= most {
                break;
            }
        }
        Ok((rows, next))
    }

    /// Reads up to `most` rows of a call that takes a `ListRequest`.
    pub async fn list<R: Message + Default, T>(
        &self,
        method: Method<proto::ListRequest, R>,
        most: usize,
        split: impl Fn(R) -> Rows<T>,
    ) -> Result<Rows<T>, ApiError> {
        self.rows(method, most, |after, limit| proto::ListRequest { after, limit, ..self.listing() }, split).await
    }
}

fn find<'a>(fields: &'a Fields, name: &str) -> Option<&'a str> {
    fields.iter().find(|pair| pair.0 == name).map(|pair| pair.1.as_str())
}

fn decoded<R: Message + Default>(reply: Bytes) -> Result<R, ApiError> {
    R::decode(reply).map_err(|error| ApiError::internal(format!("an answer cannot be read: {error}")))
}
