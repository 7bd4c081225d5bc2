//! Gives a refusal the field of the request that it is about, and a detail where its code says only "not in this state".
//!
//! The model knows commands, not requests, so it cannot name the field. Nor can its rejections carry a detail: they are part of the
//! replicated state, and must equal those of released members. For the same reason their sentences do not change.

use api::error::{ApiError, Subject};
use prost_reflect::{DynamicMessage, Value};

use super::omitted::{self, Field, Rules};

/// Each detail, and the phrases of the refusals that have it. The first match counts.
const DETAILS: &[(&str, &[&str])] = &[
    ("not-set-up", &["need a seller first", "no image for load balancers"]),
    ("no-room", &["no node has room"]),
    ("not-under-way", &["no rehearsal of", "it is not being moved"]),
    ("not-stopped", &["while it is stopped", "only a stopped machine", "stop it ", "after 'vm stop'"]),
    ("not-running", &["only a running", "but must be running", "start it to move it", "start it first"]),
    ("host-down", &["is not up", "which is lost", "no node that is up"]),
    ("busy", &["afterwards", "is under way", "cleared away", "on its way to", "when it has arrived"]),
    ("deleting", &["is being deleted"]),
    ("no-host", &["has no node"]),
    ("no-disk", &["has no disk any more"]),
    ("no-backup", &["has no safe backup"]),
    ("no-pool-access", &["does not reach storage pool"]),
];
/// The detail of the other refusals that depend on the state.
const OTHER: &str = "wrong-state";
/// The model's words that differ from the names of their fields.
const WORDS: [(&str, &str); 3] = [("lifetime", "valid"), ("amount", "nano"), ("rule", "add")];

/// Completes an error of a call. `request` is the call's message, encoded.
pub(crate) fn explain(rules: &Rules, request: &[u8], mut error: ApiError) -> ApiError {
    let has = |path: &str| rules.fields.iter().any(|field| field.path == path);
    if ["stale", "precondition"].contains(&error.code.as_str()) {
        if error.detail.is_empty() {
            let fits = |(_, phrases): &&(_, &[&str])| phrases.iter().any(|phrase| error.message.contains(phrase));
            // Such a sentence goes on with the status that the call needs, which nobody can bring about.
            let lost = error.message.contains(" is lost; ").then_some("host-down");
            error.detail =
                lost.or_else(|| DETAILS.iter().find(fits).map(|(detail, _)| *detail)).unwrap_or(OTHER).into();
        }
        if has("present") && error.message.starts_with("load balancer '") && error.message.ends_with(" servers") {
            (error.field, error.detail) = ("present".into(), "changed".into());
        }
        if let Some(field) = of_volume(rules.method.name(), &error.message) {
            error.field = field.into();
        }
        if !has(&error.field) {
            let target = ["vm", "volume", "name", "floating_ip", "network"].into_iter().find(|path| has(path));
            error.field = target.filter(|_| error.detail != "not-set-up").unwrap_or_default().into();
        }
    } else if !has(&error.field) {
        let request = DynamicMessage::decode(rules.method.input(), request).ok();
        let found = subject(&error).zip(request).and_then(|(subject, request)| field(rules, &request, &subject));
        error.field = found.unwrap_or_default().into();
    }
    error
}

/// Returns the field of a volume or a snapshot whose state is in the way, in a call that is about something else too.
fn of_volume(call: &str, sentence: &str) -> Option<&'static str> {
    match (call, sentence.split(' ').next()?) {
        ("CreateVolume", "snapshot") => Some("from_snapshot"),
        ("CreateVolume", _) => Some("from_volume"),
        ("CreateVm", "volume") => Some("volumes"),
        ("AttachVolume", "volume") => Some("name"),
        _ => None,
    }
}

/// Returns what an error is about. The service's own refusals have the form of the model's: `WORD is 'VALUE', but must be …`.
fn subject(error: &ApiError) -> Option<Subject> {
    if !error.field.is_empty() {
        return Some(Subject { word: error.field.clone(), value: String::new() });
    }
    let own = ["invalid-argument", "not-found"].contains(&error.code.as_str()).then(|| Subject {
        word: error.message.split(' ').next().unwrap_or_default().into(),
        value: error.message.split('\'').nth(1).unwrap_or_default().into(),
    });
    error.subject.as_deref().cloned().or(own)
}

/// Finds the field that has the subject's value and name, or else its value, or else its name.
fn field<'a>(rules: &'a Rules, request: &DynamicMessage, subject: &Subject) -> Option<&'a str> {
    let word = subject.word.replace(['-', ' '], "_");
    let word = stem(WORDS.iter().find(|(said, _)| *said == word).map_or(word.as_str(), |(_, name)| name));
    let rank = |field: &Field| {
        let is_named = stem(field.shape.name()) == word;
        let has_value = omitted::get(request, &field.path).is_some_and(|value| holds(&value, &subject.value));
        // A tenant often has the name of one of its things.
        (has_value && (is_named || field.shape.name() != "tenant"), is_named)
    };
    let best = rules.fields.iter().rev().max_by_key(|field| rank(field))?;
    (rank(best) != (false, false)).then_some(&*best.path)
}

/// Returns a name without its unit and its plural.
fn stem(name: &str) -> &str {
    let bare = ["_millis", "_milli", "_bytes"].into_iter().find_map(|unit| name.strip_suffix(unit));
    bare.unwrap_or(name).trim_end_matches('s')
}

/// Returns whether the value has this text: whole, in an item, or as a part of a rule such as `tcp/22@group:app`.
fn holds(value: &Value, text: &str) -> bool {
    match value {
        _ if text.is_empty() => false,
        Value::String(whole) => whole == text || whole.split('@').any(|part| part.trim_start_matches("group:") == text),
        Value::List(items) => items.iter().any(|item| match item {
            Value::Message(item) => item.fields().any(|(_, value)| holds(value, text)),
            item => holds(item, text),
        }),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use model::{Noun, Rejection};
    use prost::Message;
    use serde_json::json;

    use super::*;

    fn explained(call: &str, request: &serde_json::Value, error: impl Into<ApiError>) -> (String, String) {
        let rules = Rules::of(call).unwrap();
        let request = DynamicMessage::deserialize(rules.method.input(), request).unwrap();
        let error = explain(rules, &request.encode_to_vec(), error.into());
        (error.field, error.detail)
    }

    #[test]
    fn a_refusal_of_input_names_the_field_of_the_request() {
        let missing = |noun, name: &str| ApiError::from(Rejection::NotFound { noun, name: name.into() });
        let invalid = |field: &str, value: &str| {
            ApiError::from(Rejection::Invalid { field: field.into(), value: value.into(), allowed: String::new() })
        };
        let vm =
            json!({ "tenant": "a", "name": "a", "image": "a", "affinity_group": "a", "nics": [{ "network": "b" }] });
        let group = json!({ "name": "web", "add": ["icmp", "tcp/22@group:app"], "remove": ["tcp/0"] });
        for (call, request, error, field) in [
            ("CreateVm", &vm, Rejection::Exists { noun: Noun::Vm, name: "a".into() }.into(), "name"),
            ("CreateVm", &vm, missing(Noun::Image, "a"), "image"),
            ("CreateVm", &vm, missing(Noun::Tenant, "a"), "tenant"),
            ("CreateVm", &vm, missing(Noun::Network, "b"), "nics"),
            ("CreateVm", &vm, ApiError::no_quorum("no majority answers for 'a'"), ""),
            ("CreateVms", &json!({ "vm": vm }), ApiError::invalid("it is cut off").about("ssh_keys"), "vm.ssh_keys"),
            ("SetSecurityGroup", &group, missing(Noun::SecurityGroup, "app"), "add"),
            ("SetSecurityGroup", &group, missing(Noun::SecurityGroup, "web"), "name"),
            ("SetSecurityGroup", &group, ApiError::invalid("rule is 'tcp/0', but must be a port"), "remove"),
            ("SetVmPower", &json!({}), invalid("grace", "2h"), "grace_millis"),
            ("SetBalancer", &json!({}), invalid("check interval", "0s"), "check_interval_millis"),
            ("CreateToken", &json!({}), invalid("lifetime", "0s"), "valid_millis"),
        ] {
            assert_eq!(explained(call, request, error.clone()), (field.into(), String::new()), "{call}: {error}");
        }
    }

    #[test]
    fn a_refusal_by_the_state_has_a_field_and_a_detail() {
        for (call, sentence, field, detail) in [
            ("AddVmDisk", "web is running; disks can be changed while it is stopped", "vm", "not-stopped"),
            ("RebootVm", "web is stopped; only a running machine can be rebooted", "vm", "not-running"),
            ("RebootVm", "web is lost; only a running machine can be rebooted", "vm", "host-down"),
            ("MigrateVm", "a backup of web is under way", "vm", "busy"),
            ("EndRehearsal", "no rehearsal of b is under way", "name", "not-under-way"),
            ("GrowBalancer", "load balancer 'shop' has 3 servers", "present", "changed"),
            ("CloseInvoice", "invoices need a seller first: …", "", "not-set-up"),
            ("AttachVolume", "volume db is failed; it cannot be attached", "name", "wrong-state"),
            ("AttachVolume", "node h1 does not reach storage pool fast; …", "vm", "no-pool-access"),
            ("CreateVolume", "snapshot s is creating; it has to be ready", "from_snapshot", "wrong-state"),
            ("CreateVolumeSnapshot", "web is migrating; its volumes can be changed afterwards", "volume", "busy"),
            ("BackUpVm", "web is pending; there is nothing to back up", "vm", "wrong-state"),
        ] {
            let seen = explained(call, &json!({}), Rejection::Stale(sentence.into()));
            assert_eq!(seen, (field.into(), detail.into()), "{sentence}");
        }
    }

    fn sources(folder: &Path) -> String {
        let read = |path: &Path| if path.is_dir() { sources(path) } else { fs::read_to_string(path).unwrap() };
        fs::read_dir(folder).unwrap().map(|entry| read(&entry.unwrap().path())).collect()
    }

    #[test]
    fn each_phrase_is_still_that_of_a_refusal() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let text =
            ["../model/src/apply", "../model/src/plan", "src/service"].map(|it| sources(&root.join(it))).concat();
        for phrase in DETAILS.iter().flat_map(|(_, phrases)| *phrases) {
            assert!(text.contains(phrase), "no refusal says \"{phrase}\"");
        }
    }
}
