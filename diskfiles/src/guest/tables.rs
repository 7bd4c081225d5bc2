//! Reads what a guest is set up to mount: fstab(5), systemd.mount(5) and auto.master(5).
//!
//! No line that names a mount point is dropped. One that is not understood carries a doubt, which blocks its path.

use std::collections::{BTreeMap, BTreeSet};

use super::walk::{View, shown};
use crate::Result;

/// The folders of units, of which the first that has a name counts.
const OWN_UNITS: &str = "/etc/systemd/system";
const PACKAGED_UNITS: [&str; 3] = ["/usr/local/lib/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"];
const OF_DISKS: [&str; 10] = ["", "auto", "ext2", "ext3", "ext4", "xfs", "ntfs", "ntfs3", "ntfs-3g", "lowntfs-3g"];

/// One mount, as the guest writes it.
#[derive(Clone, Default)]
pub struct Line {
    pub source: String,
    pub path: String,
    pub kind: String,
    pub options: String,
    /// Why the guest may not have it mounted.
    pub doubt: Option<String>,
}

impl Line {
    pub fn has(&self, option: &str) -> bool {
        self.options.split(',').any(|it| it.split('=').next() == Some(option))
    }

    pub fn is_root(&self) -> bool {
        self.path.split('/').all(|name| matches!(name, "" | "."))
    }

    pub fn is_bind(&self) -> bool {
        self.has("bind") || self.has("rbind")
    }

    pub fn is_of_disk(&self) -> bool {
        !self.is_bind() && self.kind.split(',').any(|kind| OF_DISKS.contains(&kind))
    }

    pub fn is_in_memory(&self) -> bool {
        matches!(self.kind.as_str(), "tmpfs" | "ramfs" | "proc" | "sysfs" | "devpts" | "devtmpfs")
    }
}

pub fn fstab(view: View) -> Result<Vec<Line>> {
    let line = |fields: Vec<&str>| {
        let field = |at: usize| unescaped(fields.get(at).unwrap_or(&""), "\\", 3, 8);
        let at = (1..fields.len()).find(|at| fields[*at].trim_start_matches('"').starts_with('/'))?;
        let path = field(at).trim_matches('"').to_owned();
        let line = Line { source: field(0), path, kind: field(2), options: field(3), doubt: None };
        let is_on_demand = line.has("x-systemd.automount") || line.options.contains("comment=systemd.automount");
        let doubt = if line.path != field(1) {
            Some("its line in /etc/fstab is malformed".into())
        } else {
            (line.has("noauto") && !is_on_demand).then(|| "/etc/fstab says noauto".into())
        };
        (line.kind != "swap" && !line.has("remount")).then_some(Line { doubt, ..line })
    };
    Ok(rows(&view.text("/etc/fstab")?).filter_map(line).collect())
}

/// Lists the devices in `/etc/crypttab`.
pub fn encrypted(view: View) -> Vec<String> {
    rows(&view.text("/etc/crypttab").unwrap_or_default()).filter_map(|row| Some((*row.get(1)?).into())).collect()
}

/// Lists the folders that autofs manages.
pub fn automounts(view: View) -> Result<Vec<Line>> {
    let more = view.names("/etc/auto.master.d")?.into_iter().filter(|name| name.ends_with(".autofs"));
    let masters = ["auto.master".into(), "autofs/auto.master".into()];
    let mut paths = Vec::<String>::new();
    for master in more.map(|name| format!("auto.master.d/{name}")).chain(masters) {
        for row in rows(&view.text(&format!("/etc/{master}"))?) {
            if let ["/-", map, ..] = row[..] {
                let map = map.trim_start_matches("file:");
                let map = view.text(&if map.starts_with('/') { map.into() } else { format!("/etc/{map}") })?;
                paths.extend(rows(&map).map(|row| row[0].into()));
            } else {
                paths.push(row[0].into());
            }
        }
    }
    let line = |path| Line { source: "a map".into(), path, kind: "autofs".into(), ..Line::default() };
    Ok(paths.into_iter().filter(|path| path.starts_with('/')).map(line).collect())
}

/// Reads the mount units. Those of packages are looked for in `mounted`, because `/usr` may be a file system.
pub fn units(root: View, mounted: View) -> Result<Vec<Line>> {
    let packaged = PACKAGED_UNITS.iter().filter_map(|folder| Some((mounted, mounted.find(folder).ok()?.0)));
    let mut folders: Vec<_> = [(root, OWN_UNITS.into())].into_iter().chain(packaged).collect();
    folders.dedup_by(|one, other| one.1 == other.1);
    let (mut units, mut wanted) = (BTreeMap::<String, Unit>::new(), BTreeSet::new());
    for (view, folder) in folders.iter().rev() {
        for name in view.names(folder)? {
            let path = format!("{folder}/{name}");
            // A unit may be a link into another file system.
            let text = |path: &str| match view.text(path)? {
                text if text.is_empty() => mounted.text(path),
                text => Ok(text),
            };
            if name.ends_with(".wants") || name.ends_with(".requires") {
                wanted.extend(view.names(&path)?);
            } else if let Some(stem) = name.strip_suffix(".mount") {
                units.entry(stem.into()).or_default().text = Some(text(&path)?);
            } else if let Some(stem) = name.strip_suffix(".mount.d") {
                for file in view.names(&path)?.into_iter().filter(|file| file.ends_with(".conf")) {
                    let text = text(&format!("{path}/{file}"))?;
                    units.entry(stem.into()).or_default().drop_ins.insert(file, text);
                }
            }
        }
    }
    let listed = fstab(root)?;
    let line = |(stem, unit): (&String, &Unit)| {
        let path = format!("/{}", unescaped(&stem.replace('-', "/"), "\\x", 2, 16));
        let is_wanted = ["mount", "automount"].iter().any(|kind| wanted.contains(&format!("{stem}.{kind}")));
        let listed = listed.iter().find(|line| line.path.trim_end_matches('/') == path);
        unit.line(mounted, path, is_wanted, listed)
    };
    Ok(units.iter().filter_map(line).collect())
}

#[derive(Default)]
struct Unit {
    /// Empty: it is masked. `None`: systemd makes it from `/etc/fstab`.
    text: Option<String>,
    drop_ins: BTreeMap<String, String>,
}

impl Unit {
    /// `listed` is the line of `/etc/fstab` for the same path.
    fn line(&self, view: View, path: String, is_wanted: bool, listed: Option<&Line>) -> Option<Line> {
        let is_enabled = is_wanted || listed.is_some();
        let mut line = match self.text.as_deref() {
            None => listed?.clone(),
            Some("") => return Some(Line { doubt: Some("its mount unit is masked".into()), ..listed?.clone() }),
            Some(_) => {
                Line { path, doubt: (!is_enabled).then(|| "its mount unit is not enabled".into()), ..Line::default() }
            }
        };
        for text in self.text.iter().chain(self.drop_ins.values()) {
            let text: Vec<_> = text.lines().map(str::trim).filter(|row| !row.starts_with(['#', ';'])).collect();
            for (key, value) in text.join("\n").replace("\\\n", " ").lines().filter_map(|row| row.split_once('=')) {
                match (key.trim(), value.trim()) {
                    ("What", value) => line.source = value.into(),
                    ("Type", value) => line.kind = value.into(),
                    ("Options", value) => line.options = value.into(),
                    // systemd ships such a unit for /var/lib/machines.
                    ("ConditionPathExists", file @ "/var/lib/machines.raw") if view.find(file).is_err() => return None,
                    (key, _) if key.starts_with("Condition") || key.starts_with("Assert") => {
                        line.doubt = Some(format!("its mount unit has {key}"));
                    }
                    _ => {}
                }
            }
        }
        // Distributions ship a unit for /tmp, which is often off, and which yields to `/etc/fstab`.
        (!line.is_in_memory() || (is_wanted && listed.is_none())).then_some(line)
    }
}

/// Splits a table into its rows and their fields, without comments and empty rows.
fn rows(text: &str) -> impl Iterator<Item = Vec<&str>> {
    let fields = text.lines().map(|row| row.split_ascii_whitespace().take_while(|field| !field.starts_with('#')));
    fields.map(Vec::from_iter).filter(|fields| !fields.is_empty())
}

/// Decodes bytes that are written as a sign and digits, such as `\040` or `\x20`.
pub fn unescaped(text: &str, sign: &str, digits: usize, radix: u32) -> String {
    let mut parts = text.split(sign);
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        match part.get(..digits).and_then(|number| u8::from_str_radix(number, radix).ok()) {
            Some(byte) => bytes.extend([byte].iter().chain(&part.as_bytes()[digits..])),
            None => bytes.extend(sign.bytes().chain(part.bytes())),
        }
    }
    shown(&bytes)
}
