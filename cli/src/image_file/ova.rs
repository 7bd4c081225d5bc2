//! Opens an exported machine (DMTF DSP0243), an OVA or an OVF descriptor with its files beside it, and extracts its disks.
//! A tar archive of one file is a machine with that disk.
//!
//! Archive members are read through a pipe, so their names never become paths on this machine. A descriptor in a folder can name
//! only the regular files of that folder.

use std::{
    ffi::OsStr,
    fs::{self, File},
    os::unix::ffi::{OsStrExt, OsStringExt},
    path::{Path, PathBuf},
    process::Command,
};

use percent_encoding::percent_decode_str;

use super::{
    ovf::{self, Descriptor},
    tool::{append, append_output, bytes_of, output_of, reopen, scratch, unreadable},
};

/// Limits a descriptor, and the list of members. Descriptors with licences in many languages have a few hundred kibibytes.
const MOST_TEXT_BYTES: u64 = 8 << 20;
/// Files that macOS and Windows add to a folder, in lower case.
const LITTER: [&str; 3] = [".ds_store", "thumbs.db", "desktop.ini"];
const BY_HAND: &str = "unpack it with 'tar -xf' and give the disk that boots to 'trefoil image import'";

pub struct Export {
    store: Store,
    members: Vec<Member>,
    /// The folder of the descriptor, as in [`Member::path`].
    folder: String,
    /// Empty when an archive has none.
    pub descriptor: Descriptor,
}

enum Store {
    Archive(File),
    Folder(PathBuf),
}

/// A file of the export.
struct Member {
    /// As tar or the folder knows it.
    name: Vec<u8>,
    /// As it is compared: see [`plain`].
    path: String,
}

impl Export {
    pub fn of_archive(archive: File) -> Result<Self, String> {
        let listed = output_of(tar(&archive)?.args(["--list", "--quoting-style=literal"]), "unpacked")?;
        let listed = bytes_of(&listed, MOST_TEXT_BYTES, "a list of files")?;
        let members = members(listed.split(|byte| *byte == b'\n').map(<[u8]>::to_vec));
        let (store, folder, descriptor) = (Store::Archive(archive), String::new(), Descriptor::default());
        let export = Self { store, members, folder, descriptor };
        match export.members.iter().find(|member| member.path.to_ascii_lowercase().ends_with(".ovf")) {
            Some(described) => {
                let folder = described.path.rsplit_once('/').map_or("", |(folder, _)| folder).to_owned();
                Ok(Self { descriptor: descriptor_in(&export.joined(&[described])?)?, folder, ..export })
            }
            None if export.members.len() == 1 => Ok(export),
            None => Err(format!("has {} files and no .ovf that names its disk; {BY_HAND}", export.members.len())),
        }
    }

    /// Opens the descriptor `file`, which is at `path`.
    pub fn of_folder(file: &File, path: &Path) -> Result<Self, String> {
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let entries = fs::read_dir(folder).map_err(unreadable)?.flatten();
        let files = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
        let members = members(files.map(|entry| entry.file_name().into_vec()));
        Ok(Self {
            store: Store::Folder(folder.into()),
            members,
            folder: String::new(),
            descriptor: descriptor_in(file)?,
        })
    }

    /// Returns the only disk.
    pub fn only_disk(&self) -> Result<File, String> {
        match (self.descriptor.disks.len(), &self.members[..]) {
            (0, [only]) if !only.path.to_ascii_lowercase().ends_with(".ovf") => self.joined(&[only]),
            (0, _) => Err("has no disk with data; export it again, with its disks".into()),
            (1, _) => self.disk(&self.descriptor.disks[0]),
            (many, _) => {
                Err(format!("has {many} disks, and an image is one; 'trefoil vm import' makes a machine of it"))
            }
        }
    }

    /// Checks that the files of all disks are there, and reads none.
    pub fn must_have_its_disks(&self) -> Result<(), String> {
        self.descriptor.disks.iter().try_for_each(|disk| self.parts_of(disk).map(drop))
    }

    pub fn disk(&self, disk: &ovf::Disk) -> Result<File, String> {
        let (parts, is_chunked) = self.parts_of(disk)?;
        let file = self.joined(&parts)?;
        // tar notices a file that is cut off, but not a chunk that is missing.
        let found = file.metadata().map_err(unreadable)?.len();
        match disk.file_bytes.filter(|declared| is_chunked && *declared != found) {
            Some(declared) => Err(format!(
                "lacks a chunk: those of {:?} have {found} bytes, and not {declared}; export it again",
                disk.href
            )),
            None => Ok(file),
        }
    }

    fn parts_of(&self, disk: &ovf::Disk) -> Result<(Vec<&Member>, bool), String> {
        parts(&self.members, &self.folder, &disk.href).ok_or_else(|| {
            let cure = match self.store {
                Store::Archive(_) => format!("export it again, or {BY_HAND}"),
                Store::Folder(_) => "it must be a regular file beside the descriptor".into(),
            };
            format!("lacks the file {:?}, which its descriptor names; {cure}", disk.href)
        })
    }

    /// Extracts `parts`, one behind the other. Of a file that was added again, the last copy counts, as when tar unpacks it.
    fn joined(&self, parts: &[&Member]) -> Result<File, String> {
        let open =
            |folder: &Path, part: &Member| File::open(folder.join(OsStr::from_bytes(&part.name))).map_err(unreadable);
        if let (Store::Folder(folder), [whole]) = (&self.store, parts) {
            return open(folder, whole);
        }
        let file = scratch()?;
        for part in parts {
            match &self.store {
                Store::Folder(folder) => append(&file, open(folder, part)?, &|_| ())?,
                Store::Archive(archive) => {
                    let last =
                        format!("--occurrence={}", self.members.iter().filter(|it| it.name == part.name).count());
                    let mut tar = tar(archive)?;
                    tar.args(["--extract", "--to-stdout", "--no-unquote", "--no-wildcards", &last, "--"]);
                    append_output(&file, tar.arg(OsStr::from_bytes(&part.name)), "unpacked", &|_| ())?;
                }
            }
        }
        Ok(file)
    }
}

fn descriptor_in(file: &File) -> Result<Descriptor, String> {
    let xml = bytes_of(file, MOST_TEXT_BYTES, "a descriptor")?;
    // The other encoding that descriptors declare is ISO 8859-1.
    let xml = api::text::decode(&xml).unwrap_or_else(|_| xml.iter().copied().map(char::from).collect());
    ovf::read(&xml).map_err(|e| format!("has a descriptor that is not XML: {e}"))
}

fn members(names: impl Iterator<Item = Vec<u8>>) -> Vec<Member> {
    let files = names.filter(|name| !name.is_empty() && !name.ends_with(b"/"));
    let is_litter = |member: &Member| {
        let name = member.path.rsplit('/').next().unwrap_or_default().to_ascii_lowercase();
        name.starts_with("._") || LITTER.contains(&name.as_str())
    };
    files
        .map(|name| Member { path: plain(&String::from_utf8_lossy(&name)), name })
        .filter(|it| !is_litter(it))
        .collect()
}

/// Writes a path with `/` between its parts, and without `.` among them.
fn plain(path: &str) -> String {
    path.split(['/', '\\']).filter(|part| !["", "."].contains(part)).collect::<Vec<_>>().join("/")
}

/// Finds the member that `href` names, or else its chunks in their order. Tells whether they are chunks.
fn parts<'a>(members: &'a [Member], folder: &str, href: &str) -> Option<(Vec<&'a Member>, bool)> {
    // Some programs write the name as it is, not as a URL.
    [percent_decode_str(href).decode_utf8_lossy(), href.into()].iter().find_map(|name| {
        let path = plain(&format!("{folder}/{name}"));
        let chunks: Vec<_> = (0..).map_while(|number: u32| find(members, &format!("{path}.{number:09}"))).collect();
        find(members, &path).map(|whole| (vec![whole], false)).or((!chunks.is_empty()).then_some((chunks, true)))
    })
}

/// Finds the member with this path; else the only one that Windows or macOS may have renamed from it. They ignore case, and
/// store letters beyond ASCII in other ways: `é` may have become `e` and an accent.
fn find<'a>(members: &'a [Member], path: &str) -> Option<&'a Member> {
    let outline = |path: &str| {
        let mut letters = String::new();
        for letter in path.chars() {
            if ('\u{300}'..='\u{36f}').contains(&letter) {
                letters.pop();
            }
            letters.push(if letter.is_ascii() { letter.to_ascii_lowercase() } else { '?' });
        }
        letters
    };
    members.iter().find(|member| member.path == path).or_else(|| {
        let wanted = outline(path);
        let mut alike = members.iter().filter(|member| outline(&member.path) == wanted);
        alike.next().filter(|_| alike.next().is_none())
    })
}

fn tar(archive: &File) -> Result<Command, String> {
    let mut tar = Command::new("tar");
    tar.args(["--file", "-"]).env_remove("TAR_OPTIONS").stdin(reopen(archive)?);
    Ok(tar)
}
