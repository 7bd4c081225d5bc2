//! Compares the kernel's rules with the script that set them. Each rule has a digest of its text as its comment, so a rule that
//! was removed, added, moved or replaced shows. A script has one rule on a line.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
};

use super::ruleset::{Ruleset, Table};

/// A chain or a set.
type Place<'a> = (Table<'a>, &'a str);

enum Line<'a> {
    Chain(Place<'a>),
    Hook(Place<'a>),
    Rule(Place<'a>),
    /// A set that the script empties first is to have only the script's addresses.
    Flush(Place<'a>),
    Elements(Place<'a>),
    Other,
}

fn read(script: &str) -> impl Iterator<Item = (&str, Line<'_>)> {
    let (mut in_table, mut in_chain) = (("", ""), None);
    script.lines().map(move |text| {
        let mut words = text.split_ascii_whitespace();
        let line = match ([(); 6].map(|()| words.next().unwrap_or_default()), in_chain) {
            (["add", "chain", family, table, name, "{"], None) => Line::Hook(((family, table), name)),
            (["add", "chain", family, table, name, _], None) => Line::Chain(((family, table), name)),
            (["add", "rule", family, table, name, _], None) => Line::Rule(((family, table), name)),
            (["flush", "set", family, table, name, _], None) => Line::Flush(((family, table), name)),
            (["add", "element", family, table, name, _], None) => Line::Elements(((family, table), name)),
            (["table", family, table, "{", ..], None) => {
                in_table = (family, table);
                Line::Other
            }
            (["chain", name, "{", ..], None) => Line::Chain(*in_chain.insert((in_table, name))),
            (["}", ..], _) => {
                in_chain = None;
                Line::Other
            }
            (["", ..], _) | (_, None) => Line::Other,
            (["type", ..], Some(chain)) => Line::Hook(chain),
            (_, Some(chain)) => Line::Rule(chain),
        };
        (text, line)
    })
}

fn comment(rule: &str) -> String {
    blake3::hash(rule.as_bytes()).to_hex()[..8].to_owned()
}

pub fn with_comments(script: &str) -> String {
    let line = |(text, line)| match line {
        Line::Rule(_) => format!("{text} comment \"{}\"\n", comment(text)),
        _ => format!("{text}\n"),
    };
    read(script).map(line).collect()
}

impl Ruleset {
    /// Returns whether the script's chains and addresses are as it has left them.
    pub fn holds(&self, script: &str) -> io::Result<bool> {
        let mut chains: BTreeMap<Place, Vec<String>> = BTreeMap::new();
        let mut sets: BTreeMap<Place, BTreeSet<IpAddr>> = BTreeMap::new();
        for (text, line) in read(script) {
            match line {
                Line::Hook((table, chain)) if !self.is_hooked(table, chain)? => return Ok(false),
                Line::Chain(chain) | Line::Hook(chain) => drop(chains.insert(chain, Vec::new())),
                Line::Rule(chain) => chains.entry(chain).or_default().push(comment(text)),
                Line::Flush(set) => drop(sets.insert(set, BTreeSet::new())),
                Line::Elements(set) => {
                    let addresses = text.split([' ', ',']).filter_map(|word| word.parse::<IpAddr>().ok());
                    sets.entry(set).and_modify(|set| set.extend(addresses));
                }
                Line::Other => {}
            }
        }
        for ((table, chain), comments) in chains {
            if self.comments(table, chain)? != comments {
                return Ok(false);
            }
        }
        for ((table, set), addresses) in sets {
            if BTreeSet::from_iter(self.addresses(table, set)?) != addresses {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
