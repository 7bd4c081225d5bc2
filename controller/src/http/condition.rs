//! `ETag` and `If-Match`, which are a thing's revision (ADR 0116).

use api::{client::IF_REVISION_KEY, error::ApiError, revision};
use hyper::{
    HeaderMap, Response,
    header::{ETAG, HeaderValue, IF_MATCH},
};
use prost_reflect::DynamicMessage;

use super::{Body, with};

/// The revisions that a request names.
pub(super) struct Condition(Vec<String>);

impl Condition {
    pub fn of(headers: &HeaderMap) -> Result<Self, ApiError> {
        let lines = headers.get_all(IF_MATCH).iter().chain(headers.get_all(IF_REVISION_KEY));
        let all = lines.map(|line| String::from_utf8_lossy(line.as_bytes())).collect::<Vec<_>>();
        // `*` asks only that the thing exists, as each call does.
        let tags = all.iter().flat_map(|line| line.split(',')).filter(|tag| tag.trim() != "*");
        tags.map(revision::parse).collect::<Result<_, _>>().map(Self)
    }

    /// Returns the metadata for a change.
    pub fn header(&self) -> Option<HeaderValue> {
        HeaderValue::try_from(self.0.join(",")).ok().filter(|_| !self.0.is_empty())
    }

    /// Compares the revision of what a read has found.
    pub fn check(&self, reply: &DynamicMessage) -> Result<(), ApiError> {
        match revision_in(reply).unwrap_or_default() {
            found if self.0.is_empty() || self.0.contains(&found) => Ok(()),
            found if found.is_empty() => Err(ApiError::invalid("If-Match is given, but this answer has no revision")),
            found => Err(revision::mismatch("it", &found, &self.0.join(" or "))),
        }
    }
}

/// Adds the `ETag` of a reply that has a revision.
pub(super) fn tagged(response: Response<Body>, reply: &DynamicMessage) -> Response<Body> {
    match revision_in(reply) {
        Some(revision) => with(response, ETAG, &format!("\"{revision}\"")),
        None => response,
    }
}

fn revision_in(reply: &DynamicMessage) -> Option<String> {
    reply.get_field_by_name("revision")?.as_str().filter(|text| !text.is_empty()).map(str::to_owned)
}
