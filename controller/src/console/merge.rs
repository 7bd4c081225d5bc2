//! Sends only what a person has changed in a form that was filled from a thing (ADR 0116).
//!
//! Such a form carries the values that it showed, as `_was.NAME`. Its page is drawn again when it comes back, which gives the
//! present values. So no form needs code of its own, and none needs JavaScript.

use api::error::{ApiError, ErrorCode};

use crate::{
    http::Fields,
    service::omitted::{Rule, Rules},
};

/// Begins the name of a hidden field with a value that the form showed.
pub(super) const WAS: &str = "_was.";
/// The rule of a field whose empty value changes nothing.
const AS_IT_IS: Rule = Rule::Means("as it is");

/// The values that a form would show now.
#[derive(Default)]
pub(super) struct Present {
    /// That of the thing, if it has one.
    pub revision: String,
    pub values: Vec<(String, Shown)>,
    /// The encoded request that the person's changes are laid over, if the form copies something.
    pub base: Option<Vec<u8>>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Shown {
    /// An unticked checkbox has an empty text.
    Text(String),
    /// The ticked ones of several checkboxes.
    Ticks(Vec<String>),
}

pub(super) struct Merged {
    /// The form as it is shown again after a refusal: the person's changes, laid over the present values.
    pub form: Fields,
    /// The fields to send; `None` if the person has changed nothing.
    pub call: Option<Fields>,
    /// One for each field that somebody else has changed to another value.
    pub conflicts: Vec<ApiError>,
}

impl Shown {
    pub fn texts(&self) -> Vec<&str> {
        match self {
            Self::Text(text) => vec![text],
            // The empty text says that the list is given.
            Self::Ticks(ticked) => [""].into_iter().chain(ticked.iter().map(String::as_str)).collect(),
        }
    }
}

/// Merges a form that was sent for the call `method`. A field that the page has no more counts as unchanged by others.
pub(super) fn merge(sent: &Fields, present: &Present, method: &str) -> Merged {
    let all = |name: &str| {
        sent.iter().filter(|it| it.0 == name && !it.1.is_empty()).map(|it| it.1.trim().to_owned()).collect::<Vec<_>>()
    };
    let mut names: Vec<&str> = sent.iter().filter_map(|(name, _)| name.strip_prefix(WAS)).collect();
    names.dedup();
    let mut form: Fields = sent.iter().filter(|(name, _)| !names.contains(&&**name)).cloned().collect();
    let (mut conflicts, mut untouched, mut emptied) = (Vec::new(), Vec::new(), Vec::new());
    for &name in &names {
        let (was, typed) = (all(&format!("{WAS}{name}")), all(name));
        let is_touched = was.len() != typed.len() || typed.iter().any(|value| !was.contains(value));
        let merged = match present.values.iter().find(|it| it.0 == name).map(|it| &it.1) {
            Some(now) if !is_touched => now.clone(),
            Some(Shown::Ticks(now)) => {
                let stays = now.iter().filter(|value| typed.contains(value) || !was.contains(value));
                let added = typed.iter().filter(|value| !was.contains(value) && !now.contains(value));
                Shown::Ticks(stays.chain(added).cloned().collect())
            }
            Some(Shown::Text(now)) => {
                let (was, typed) = (was.concat(), typed.concat());
                if now.trim() != was && now.trim() != typed {
                    let why =
                        format!("{name}: somebody has changed it from '{was}' to '{now}'. Save again to set '{typed}'");
                    conflicts.push(ErrorCode::RevisionMismatch.error(why).about(name));
                }
                Shown::Text(typed)
            }
            None => Shown::Text(typed.join(",")),
        };
        form.extend(merged.texts().into_iter().map(|text| (name.to_owned(), text.to_owned())));
        untouched.extend((!is_touched).then_some(name));
        emptied.extend((is_touched && typed.is_empty()).then_some(name));
    }
    // An untouched field that the call cannot do without is sent with its present value, under the thing's revision.
    let is_kept = |name: &str| {
        Rules::of(method).is_some_and(|rules| {
            rules.fields.iter().any(|it| it.path == name && (it.is_kept() || it.rule == Some(AS_IT_IS)))
        })
    };
    let is_left_out = |name: &str| untouched.contains(&name) && (present.base.is_some() || is_kept(name));
    let is_sent = |(name, _): &&(String, String)| !is_left_out(name);
    // Left out, an emptied field would keep its value.
    emptied.retain(|name| present.base.is_none() && !name.contains('.') && is_kept(name));
    let clears = emptied.into_iter().map(|name| ("_clear".to_owned(), name.to_owned()));
    let call = (untouched.len() < names.len()).then(|| form.iter().filter(is_sent).cloned().chain(clears).collect());
    Merged { form, call, conflicts }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::pairs;

    fn merged(method: &str, sent: &str, name: &str, now: Shown) -> (Option<String>, Vec<String>) {
        let present = Present { values: vec![(name.into(), now)], ..Present::default() };
        let Merged { call, conflicts, .. } = merge(&pairs(sent).collect(), &present, method);
        let own = |fields: Fields| {
            fields
                .iter()
                .filter(|it| !it.0.starts_with(WAS))
                .map(|it| format!("{}={}", it.0, it.1))
                .collect::<Vec<_>>()
                .join("&")
        };
        (call.map(own), conflicts.into_iter().map(|error| error.message).collect())
    }

    #[test]
    fn a_tick_is_added_to_the_present_ones() {
        let sent = "_was.security_groups=&_was.security_groups=ssh&_was.security_groups=www&_was.security_groups=old\
                    &security_groups=&security_groups=ssh&security_groups=www&security_groups=mon";
        let now = Shown::Ticks(["www", "old", "db"].map(String::from).into());
        let (call, _) = merged("SetVmSecurityGroups", sent, "security_groups", now);
        assert_eq!(call.unwrap().replace("security_groups=", ""), "&www&db&mon");
    }

    #[test]
    fn an_untouched_field_is_left_out_or_has_its_present_value() {
        let sent = "_was.ports=22, 80&ports=22, 80&_was.rise=2&rise=5";
        assert_eq!(merged("SetBalancer", sent, "ports", Shown::Text("80".into())), (Some("rise=5".into()), vec![]));
        let sent = "_was.policy.paused=&_was.policy.cpu_permille=600&policy.cpu_permille=700";
        let (call, _) = merged("ChangeScalingGroup", sent, "policy.paused", Shown::Text("true".into()));
        assert_eq!(call.unwrap(), "policy.paused=true&policy.cpu_permille=700");
        assert_eq!(merged("SetBalancer", "_was.rise=2&rise=2 ", "rise", Shown::Text("3".into())), (None, vec![]));
    }

    #[test]
    fn two_changes_of_one_field_conflict_unless_they_agree() {
        let conflicts = |now: &str| merged("SetBalancer", "_was.rise=2&rise=5", "rise", Shown::Text(now.into())).1;
        assert_eq!(conflicts("3"), ["rise: somebody has changed it from '2' to '3'. Save again to set '5'"]);
        assert_eq!((conflicts("2"), conflicts("5")), (vec![], vec![]));
    }
}
