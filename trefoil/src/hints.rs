//! Answers a command of other tools with the one that Trefoil has for it. clap itself only knows similar spellings.

use clap::error::{ContextKind, ContextValue};

/// Words that people try, and the command that they mean.
const MEANT: [(&[&str], &str); 8] = [
    (&["host", "hosts", "nodes", "hypervisor"], "'trefoil node' manages the hosts"),
    (&["cluster", "controllers"], "'trefoil quorum status' shows the controllers, and 'trefoil node list' the hosts"),
    (&["instance", "instances", "machine", "machines", "vms", "guest"], "'trefoil vm' manages the virtual machines"),
    (&["server", "servers"], "'trefoil vm' manages the virtual machines, and 'trefoil node' the hosts"),
    (&["evacuate"], "'trefoil node drain' moves all machines off a host; 'trefoil vm recover' one off a lost host"),
    (&["ha"], "'trefoil vm recovery' sets whether a machine restarts on another host"),
    (&["firewall"], "'trefoil security-group' has the firewall rules of machines"),
    (&["ceph", "pool"], "'trefoil storage-pool' manages the pools in Ceph"),
];

pub fn add(refused: &mut clap::Error) {
    let Some(ContextValue::String(typed)) = refused.get(ContextKind::InvalidSubcommand) else { return };
    let Some((_, hint)) = MEANT.iter().find(|(words, _)| words.contains(&typed.as_str())) else { return };
    refused.remove(ContextKind::SuggestedSubcommand);
    refused.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![(*hint).into()]));
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_words_of_other_tools_get_a_hint() {
        for (line, hint) in [("host list", "'trefoil node'"), ("node evacuate h1", "'trefoil node drain'")] {
            let words = ["trefoil"].into_iter().chain(line.split(' '));
            let mut refused = crate::command().try_get_matches_from(words).unwrap_err();
            super::add(&mut refused);
            let text = refused.render().to_string();
            assert!(text.contains(hint) && !text.contains("similar"), "{text}");
        }
    }
}
