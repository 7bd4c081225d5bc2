//! `ETag` and `If-Match`, which are a thing's revision (ADR 0116).

use api::{client::IF_REVISION_KEY, error::ApiError, revision};
use hyper::{
    HeaderMap, Method, Response,
    header::{ETAG, HeaderValue, IF_MATCH, IF_NONE_MATCH},
};
use prost_reflect::DynamicMessage;

use super::{Body, with};

/// Stands for a tag that no controller has given out, and which so matches nothing.
const NONE: &str = "0000000000000000";

/// The revisions that a request names.
pub(super) struct Condition(Vec<String>);

impl Condition {
    pub fn of(verb: &Method, headers: &HeaderMap) -> Result<Self, ApiError> {
        if verb != Method::GET && headers.contains_key(IF_NONE_MATCH) {
            return Err(ApiError::invalid("If-None-Match is given, but a change takes only If-Match"));
        }
        let lines = headers.get_all(IF_MATCH).iter().chain(headers.get_all(IF_REVISION_KEY));
        let all = lines.map(|line| String::from_utf8_lossy(line.as_bytes())).collect::<Vec<_>>();
        // `*` asks only that the thing exists, as each call does.
        let tags = all.iter().flat_map(|line| line.split(',')).filter(|tag| tag.trim() != "*");
        let is_foreign = |tag: &str| tag.trim().len() > 2 && tag.trim().ends_with('"');
        tags.map(|tag| revision::parse(tag).or_else(|error| if is_foreign(tag) { Ok(NONE.into()) } else { Err(error) }))
            .collect::<Result<_, _>>()
            .map(Self)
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::{http::tests::raw, service::omitted::tests::world::World};

    #[tokio::test]
    async fn a_change_depends_on_the_tag_that_a_read_gave() {
        let world = World::new().await;
        let read = world.raw("GET /v1/vms/web", "").await;
        let tag = read.lines().find_map(|line| line.strip_prefix("etag: ")).unwrap();
        let protect = json!({ "protected": true }).to_string();
        for (condition, status) in [
            ("if-match: \"abc\"".to_owned(), "412"),
            ("if-match: \"\"".to_owned(), "400"),
            ("if-none-match: *".to_owned(), "400"),
            (format!("if-match: \"abc\", W/{tag}"), "200"),
            (format!("if-match: {tag}"), "412"),
            ("if-match: *".to_owned(), "200"),
        ] {
            let headers = format!("authorization: Bearer {}\r\n{condition}", world.cloud.token);
            let answer = raw(&world.api, "PATCH /v1/vms/web", &headers, &protect).await;
            assert_eq!(&answer[9..12], status, "{condition}: {answer}");
        }
    }
}
