//! Tells which file system a guest has at `/`, and by its `/etc/fstab` where it has the others.

use super::{survey::Volume, walk};
use crate::{backup::ROOT, device::text, filesystem::UNKNOWN};

/// Limits `/etc/fstab`, which has a line for each file system.
const MOST_TABLE_BYTES: u64 = 64 << 10;
/// Types in `/etc/fstab` that are on no disk, or on none whose files a person would look for in a backup.
const NOT_ON_DISKS: [&str; 9] =
    ["swap", "none", "proc", "sysfs", "devpts", "devtmpfs", "tmpfs", "iso9660", "udf,iso9660"];

pub struct Mounts {
    /// The index of the volume at `/`.
    pub root: usize,
    others: Vec<Mount>,
}

pub struct Mount {
    path: String,
    /// As `/etc/fstab` names it.
    pub source: String,
    /// `None`: no volume that can be read is known by that name.
    pub volume: Option<usize>,
}

impl Mounts {
    pub fn only(root: usize) -> Self {
        Self { root, others: Vec::new() }
    }

    pub fn of(volumes: &[Volume]) -> Self {
        let find = |index: usize, path: &str| walk::to(volumes, &Self::only(index), path).ok().map(|(_, step)| step);
        let has = |path: &str| (0..volumes.len()).find_map(|index| find(index, path));
        let Some(table) = has("/etc/fstab") else {
            let system = has("/Windows/System32").or_else(|| has("/etc"));
            return Self::only(system.map_or_else(|| largest(volumes), |step| step.volume));
        };
        let contents = table.filesystem.contents(&table.node);
        let bytes = contents.and_then(|contents| contents.bytes(0, contents.size().min(MOST_TABLE_BYTES)));
        let others = text(&bytes.unwrap_or_default()).lines().filter_map(|line| mount(line, volumes)).collect();
        Self { root: table.volume, others }
    }

    /// Returns what is mounted on a folder. The last line counts, as in the guest.
    pub fn at(&self, path: &str) -> Option<&Mount> {
        self.others.iter().rfind(|mount| mount.path == path)
    }

    /// Returns where the guest has a volume; nothing if that is not known.
    pub fn place_of(&self, index: usize, volume: &Volume) -> String {
        match &volume.opened {
            Ok(opened) if index == self.root => if opened.is_windows() { "C:" } else { "/" }.into(),
            _ => self.others.iter().find(|it| it.volume == Some(index)).map(|it| it.path.clone()).unwrap_or_default(),
        }
    }
}

/// Guesses the root where no system can be read. If that is an encrypted one, the answer says so, and does not show `/boot`.
fn largest(volumes: &[Volume]) -> usize {
    let is_of_root_disk = |volume: &Volume| volume.name.split(':').next() == Some(ROOT) || volume.name.contains('/');
    let rank = |volume: &Volume| (!matches!(volume.kind, UNKNOWN | "swap"), is_of_root_disk(volume), volume.size);
    (0..volumes.len()).max_by_key(|index| rank(&volumes[*index])).unwrap_or(0)
}

fn mount(line: &str, volumes: &[Volume]) -> Option<Mount> {
    let mut fields = line.split_whitespace().map(|field| field.replace(r"\040", " "));
    let (source, path, kind) = (fields.next()?, fields.next()?, fields.next()?);
    let is_left_out = fields.next().is_some_and(|options| options.split(',').any(|it| it == "noauto" || it == "bind"));
    let path = path.trim_end_matches('/');
    if source.starts_with('#') || path.is_empty() || is_left_out || NOT_ON_DISKS.contains(&kind.as_str()) {
        return None;
    }
    let name = usual_form(&source);
    let volume = volumes.iter().position(|volume| volume.sources.contains(&name));
    Some(Mount { path: path.into(), source, volume })
}

/// Writes a source as `Volume::sources` has it.
fn usual_form(source: &str) -> String {
    let by_path =
        source.strip_prefix("/dev/disk/by-").and_then(|rest| rest.split_once('/')).filter(|(by, _)| *by != "id");
    let Some((tag, value)) = by_path.or_else(|| source.split_once('=')) else { return source.into() };
    let (tag, value) = (tag.to_uppercase(), value.trim_matches('"'));
    match tag.ends_with("UUID") {
        true => format!("{tag}={}", value.to_lowercase().replace('-', "")),
        false => format!("{tag}={value}"),
    }
}
