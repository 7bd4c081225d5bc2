//! Finds the cause of a refusal below feature level 3. Such a refusal is part of the replicated state, and must equal that of
//! released members, which have only its sentence. No other code may choose by a sentence's words.

use model::Cause;

/// Each cause, and the phrases of the refusals that have it. The first match counts. Each phrase has a space, which no name has.
const PHRASES: &[(Cause, &[&str])] = &[
    // Such a sentence goes on with the status that the call needs, which nobody can bring about.
    (Cause::HostDown, &[" is lost; "]),
    (Cause::NotSetUp, &["need a seller first", "no image for load balancers"]),
    (Cause::NoRoom, &["no node has room"]),
    (Cause::NotUnderWay, &["no rehearsal of", "it is not being moved"]),
    (Cause::NotStopped, &["while it is stopped", "only a stopped machine", "stop it ", "after 'vm stop'"]),
    (Cause::NotRunning, &["only a running", "start it to move it", "start it first"]),
    (Cause::HostDown, &["is not up", "which is lost", "no node that is up"]),
    (Cause::Busy, &["is under way", "cleared away", "on its way to", "when it has arrived"]),
    (Cause::Deleting, &["is being deleted"]),
    (Cause::NoHost, &["has no node"]),
    (Cause::NoDisk, &["has no disk any more"]),
    (Cause::NoBackup, &["has no safe backup"]),
    (Cause::NoPoolAccess, &["does not reach storage pool"]),
    (Cause::NoInternetGateway, &["no internet gateway"]),
];

pub(super) fn cause(sentence: &str) -> Option<Cause> {
    let found = PHRASES.iter().find(|(_, phrases)| phrases.iter().any(|phrase| sentence.contains(phrase)));
    // A machine that is named so begins a sentence, and a status follows.
    let is_about = |noun: &str| sentence.strip_prefix(noun).is_some_and(|rest| !rest.starts_with("is "));
    match found {
        _ if sentence.starts_with("load balancer '") && sentence.ends_with(" servers") => Some(Cause::Changed),
        None if sentence.ends_with(" afterwards") => Some(Cause::Busy),
        Some((cause, _)) => Some(*cause),
        None if is_about("volume ") => Some(Cause::Volume),
        None if is_about("snapshot ") => Some(Cause::Snapshot),
        None => None,
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use super::*;

    fn sources(folder: &Path) -> String {
        let read = |path: &Path| if path.is_dir() { sources(path) } else { fs::read_to_string(path).unwrap() };
        fs::read_dir(folder).unwrap().map(|entry| read(&entry.unwrap().path())).collect()
    }

    #[test]
    fn each_phrase_is_still_that_of_a_refusal() {
        let text = sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../model/src"));
        for phrase in PHRASES.iter().skip(1).flat_map(|(_, phrases)| *phrases) {
            assert!(text.contains(phrase) && phrase.contains(' '), "no refusal says \"{phrase}\"");
        }
    }
}
