//! The page `/api`: shows the OpenAPI document in readable form, one kind of resource at a time.

use std::collections::BTreeSet;

use api::error::ApiError;
use maud::{Markup, html};
use serde_json::Value;

use super::{Page, Visit, widget::table};

pub(super) fn page(visit: &Visit, noun: &str) -> Result<Page, ApiError> {
    let document = visit.api.document();
    let calls = || {
        entries(&document["paths"]).flat_map(|(path, verbs)| entries(verbs).map(move |(verb, call)| (verb, path, call)))
    };
    let nouns: BTreeSet<&str> = calls().map(|(.., call)| text(&call["tags"][0])).collect();
    if !nouns.contains(noun) {
        return Err(ApiError::not_found("there is no such page"));
    }
    let body = html! {
        p {
            "Set " code { "CLOUD" } " to this console's address, and " code { "TOKEN" } " to a token from " a href="/access" { "Access" }
            ". Programs read " a href="/v1/openapi.json" { "the OpenAPI document" } "."
        }
        p.row { @for one in nouns { a.tab href={ "/api/" (one) } aria-current=[(one == noun).then_some("true")] { (one) } } }
        @for (verb, path, call) in calls().filter(|(.., call)| call["tags"][0] == noun) {
            (described(document, &verb.to_uppercase(), path, call))
        }
    };
    Ok(Page::new(&format!("API: {noun}"), body))
}

fn described(document: &Value, verb: &str, path: &str, call: &Value) -> Markup {
    let schema = |of: &Value| &document["components"]["schemas"][kind(&of["content"]["application/json"]["schema"])];
    let (body, answer) = (schema(&call["requestBody"]), schema(&call["responses"]["200"]));
    let (name, is_file) = (text(&call["operationId"]), path.ends_with("/bytes"));
    let row = |field: &str, place: &str, schema: &Value| {
        html! { tr { td { code { (field) } } td { (place) } td { (kind(schema)) } td { (text(&schema["description"])) } } }
    };
    let rows = html! {
        @for it in call["parameters"].as_array().into_iter().flatten() { (row(text(&it["name"]), text(&it["in"]), &it["schema"])) }
        @for (field, it) in entries(&body["properties"]) { (row(field, "body", it)) }
        @for (field, it) in entries(&answer["properties"]) { (row(field, "answer", it)) }
    };
    let (query, more) = match verb {
        "PUT" if is_file => ("?digest=$(b3sum --no-names FILE)", " -T FILE"),
        _ if is_file => ("", " -o FILE"),
        _ => ("", if body.is_null() { "" } else { " -d @body.json" }),
    };
    html! {
        h2 { (verb) " " (path) }
        p { (name) ". Least role: " (text(&call["x-role"])) ". " (text(&call["description"])) }
        p { code { "curl -X " (verb) " --oauth2-bearer \"$TOKEN\" \"$CLOUD" (path.replace('{', "${")) (query) "\"" (more) } }
        details {
            summary { "Fields of " (name) }
            p { (text(&body["description"])) }
            (table(&format!("fields of {name}"), &["Field", "In", "Type", "Meaning"], rows))
        }
    }
}

/// Names the type of a schema.
fn kind(schema: &Value) -> String {
    match schema["type"].as_str() {
        Some("array") => format!("list of {}", kind(&schema["items"])),
        Some(plain) => plain.into(),
        None => text(&schema["$ref"]).rsplit('/').next().unwrap_or_default().into(),
    }
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
