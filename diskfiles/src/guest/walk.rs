//! Follows a path as the guest's kernel would: through links and mount points, and never above the top.

use std::{collections::VecDeque, rc::Rc};

use super::{mounts::Mounts, survey::Volume, unreadable};
use crate::{
    Error, Result,
    filesystem::{Facts, Filesystem, Node},
    protocol::Kind,
};

/// Limits the links in one path, as Linux does.
const MOST_LINKS: usize = 40;
/// A folder with at most this many names has them all told when one is not found.
const FEW_NAMES: usize = 8;

/// Where a walk has come to.
pub struct Step {
    pub volume: usize,
    pub filesystem: Rc<dyn Filesystem>,
    pub node: Node,
    pub name: Vec<u8>,
    pub facts: Facts,
    /// The last name of the path, if that is a link.
    pub asked_as: Option<Vec<u8>>,
}

/// Returns the end of a path, and the path without links and dots.
pub fn to(volumes: &[Volume], mounts: &Mounts, path: &str) -> Result<(String, Step)> {
    let mut walk = Walk { volumes, mounts, here: top(volumes, mounts.root, Vec::new())?, above: Vec::new() };
    let is_windows = walk.here.filesystem.is_windows();
    let mut ahead = walk.begin(if is_windows { path.replace('\\', "/") } else { path.into() }.as_bytes())?;
    let (mut links, mut asked_as) = (0, None);
    while let Some(name) = ahead.pop_front() {
        let Some(link) = walk.enter(&name)? else { continue };
        links += 1;
        if links > MOST_LINKS {
            return Err(Error::Invalid(format!("{path} leads through more than {MOST_LINKS} links")));
        }
        let target = link.filesystem.target(&link.node).map_err(|error| unreadable(&walk.path_of(&name), &error))?;
        if ahead.is_empty() {
            asked_as.get_or_insert(link.name);
        }
        ahead = walk.begin(&target)?.into_iter().chain(ahead).collect();
    }
    Ok((walk.path(), Step { asked_as, ..walk.here }))
}

struct Walk<'a> {
    volumes: &'a [Volume],
    mounts: &'a Mounts,
    here: Step,
    /// The folders that lead here, from the top.
    above: Vec<Step>,
}

impl Walk<'_> {
    /// Splits a path into its names, and goes to the top if it begins there.
    fn begin(&mut self, path: &[u8]) -> Result<VecDeque<Vec<u8>>> {
        let path = match path {
            [letter, b':', rest @ ..] if self.here.filesystem.is_windows() => {
                if !letter.eq_ignore_ascii_case(&b'c') {
                    let (letter, names) = (shown(&[*letter]), self.names_of_volumes());
                    return Err(Error::Missing(format!(
                        "it is not known which file system is {letter}:; name one of {names}"
                    )));
                }
                &[b"/", rest].concat()
            }
            other => other,
        };
        if path.starts_with(b"/") {
            self.above.truncate(1);
            self.leave();
        }
        Ok(path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b".")).map(Into::into).collect())
    }

    fn leave(&mut self) {
        if let Some(folder) = self.above.pop() {
            self.here = folder;
        }
    }

    /// Goes to a name in this folder. Stays if that is a link, and returns it.
    fn enter(&mut self, name: &[u8]) -> Result<Option<Step>> {
        if self.here.facts.kind != Kind::Folder {
            return Err(Error::Missing(format!("{} is no folder", self.path())));
        }
        if name == b".." {
            self.leave();
            return Ok(None);
        }
        let path = self.path_of(name);
        let next = match self.mounts.at(&path).map(|mount| (mount.volume, &mount.source)) {
            Some((Some(volume), _)) => top(self.volumes, volume, name.into())?,
            Some((None, source)) => {
                let (known, names) =
                    ("which is not known as a readable file system of this backup", self.names_of_volumes());
                return Err(Error::Missing(format!("{path} is mounted from {source}, {known}; it has {names}")));
            }
            None => self.child(name)?,
        };
        if next.facts.kind == Kind::Link {
            return Ok(Some(next));
        }
        self.above.push(std::mem::replace(&mut self.here, next));
        Ok(None)
    }

    fn child(&self, wanted: &[u8]) -> Result<Step> {
        let Step { volume, filesystem, node, .. } = &self.here;
        let names = filesystem.names(node).map_err(|error| unreadable(&self.path(), &error))?;
        let text = shown(wanted);
        let upper = text.to_uppercase();
        let is_like = |name: &[u8]| match filesystem.is_windows() {
            true => shown(name).to_uppercase() == upper,
            false => shown(name) == text,
        };
        let found =
            names.iter().find(|(name, _)| name == wanted).or_else(|| names.iter().find(|(name, _)| is_like(name)));
        let Some((name, id)) = found else {
            let mut others: Vec<_> = names.iter().take(FEW_NAMES + 1).map(|(name, _)| shown(name)).collect();
            others.sort();
            let only = if (1..=FEW_NAMES).contains(&others.len()) {
                format!(", only {}", others.join(", "))
            } else {
                String::new()
            };
            return Err(Error::Missing(format!("{} has no '{text}'{only}", self.path())));
        };
        let node = node.child(name, *id);
        let facts = filesystem.facts(&node).map_err(|error| unreadable(&self.path_of(name), &error))?;
        Ok(Step { volume: *volume, filesystem: filesystem.clone(), node, name: name.clone(), facts, asked_as: None })
    }

    fn path(&self) -> String {
        let names: Vec<_> = self.above.iter().chain([&self.here]).skip(1).map(|step| shown(&step.name)).collect();
        format!("/{}", names.join("/"))
    }

    fn path_of(&self, name: &[u8]) -> String {
        format!("{}/{}", self.path().trim_end_matches('/'), shown(name))
    }

    fn names_of_volumes(&self) -> String {
        self.volumes.iter().map(|volume| volume.name.as_str()).collect::<Vec<_>>().join(", ")
    }
}

fn top(volumes: &[Volume], volume: usize, name: Vec<u8>) -> Result<Step> {
    let found = volumes.get(volume).ok_or_else(|| Error::Unreadable("it holds no file system".into()))?;
    let open = || {
        let filesystem = found.opened.clone()?;
        let node = Node { id: filesystem.top()?, path: Vec::new() };
        Ok(Step { volume, facts: filesystem.facts(&node)?, filesystem, node, name, asked_as: None })
    };
    open().map_err(|error| unreadable(&format!("the file system {}", found.name), &error))
}

/// Writes a name as text. Bytes that are not UTF-8 become `\xe4`, and a path finds them in that form.
pub fn shown(name: &[u8]) -> String {
    name.utf8_chunks().map(|chunk| format!("{}{}", chunk.valid(), chunk.invalid().escape_ascii())).collect()
}
