//! What ext4, XFS and NTFS have in common, and which of them a device holds.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    rc::Rc,
};

use crate::{
    Error, Result, damaged,
    device::{Device, field},
    ext4::Ext4,
    ntfs::Ntfs,
    protocol::Kind,
    xfs::Xfs,
};

/// Limits the target of a link, as Linux does.
pub const MOST_TARGET_BYTES: u64 = 4096;

pub trait Filesystem {
    fn label(&self) -> String;
    /// Returns what `UUID=` names, in lower case and without dashes.
    fn uuid(&self) -> String;
    /// Returns the id of the top folder.
    fn top(&self) -> Result<u64>;
    /// Lists the names in a folder with their ids, without `.` and `..`.
    fn names(&self, folder: &Node) -> Result<Vec<(Vec<u8>, u64)>>;
    fn facts(&self, node: &Node) -> Result<Facts>;
    /// Returns where a link leads, with slashes.
    fn target(&self, link: &Node) -> Result<Vec<u8>>;
    fn contents(&self, file: &Node) -> Result<Device>;

    /// Returns whether names are compared without case, and backslashes separate them.
    fn is_windows(&self) -> bool {
        false
    }
}

/// A file, folder or link.
#[derive(Clone)]
pub struct Node {
    pub id: u64,
    /// From the top of its file system, without links. Empty for the top.
    pub path: Vec<u8>,
}

impl Node {
    pub fn child(&self, name: &[u8], id: u64) -> Self {
        Self { id, path: [&self.path[..], b"/", name].concat() }
    }
}

#[derive(Clone, Copy, Default)]
pub struct Facts {
    pub kind: Kind,
    pub size_bytes: u64,
    pub modified_at_millis: u64,
    pub mode: u32,
}

impl Facts {
    /// Takes the fields of an inode.
    pub fn of_unix(mode: u64, size_bytes: u64, modified_at_seconds: i64) -> Self {
        let kind = match mode & 0o170_000 {
            0o100_000 => Kind::File,
            0o040_000 => Kind::Folder,
            0o120_000 => Kind::Link,
            _ => Kind::Other,
        };
        let modified_at_millis = u64::try_from(modified_at_seconds).unwrap_or(0).saturating_mul(1000);
        Self { kind, size_bytes, modified_at_millis, mode: (mode & 0o7777) as u32 }
    }
}

/// The marks of what disks often hold: the kind, and where it has which bytes.
const MARKS: [(&str, usize, &[u8]); 10] = [
    ("luks", 0, b"LUKS\xba\xbe"),
    ("bitlocker", 3, b"-FVE-FS-"),
    ("xfs", 0, b"XFSB"),
    ("ntfs", 3, b"NTFS    "),
    ("ext4", 1080, b"\x53\xef"),
    ("btrfs", 0x1_0040, b"_BHRfS_M"),
    ("swap", 4086, b"SWAPSPACE2"),
    ("vfat", 54, b"FAT1"),
    ("vfat", 82, b"FAT32"),
    ("iso9660", 0x8001, b"CD001"),
];
pub const UNKNOWN: &str = "unknown";

/// Tells by its marks what a device holds.
pub fn kind_of(device: &Device) -> &'static str {
    let head = device.bytes(0, device.size().min(0x1_0048)).unwrap_or_default();
    MARKS.iter().find(|(_, at, mark)| field(&head, *at, mark.len()) == *mark).map_or(UNKNOWN, |(kind, ..)| kind)
}

pub fn open(kind: &str, device: &Device) -> Result<Rc<dyn Filesystem>> {
    let open = || -> Result<Rc<dyn Filesystem>> {
        match kind {
            "ext4" => Ok(Rc::new(Ext4::open(device)?)),
            "xfs" => Ok(Rc::new(Xfs::open(device)?)),
            "ntfs" => Ok(Rc::new(Ntfs::open(device)?)),
            "luks" | "bitlocker" => Err(Error::Unreadable("it is encrypted".into())),
            UNKNOWN => Err(Error::Unreadable("it holds no known file system".into())),
            other => Err(Error::Unreadable(format!("it is {other}, and only ext4, XFS and NTFS are read"))),
        }
    };
    // A library that panics on one damaged file system must not hide the others.
    catch_unwind(AssertUnwindSafe(open)).unwrap_or_else(|_| Err(damaged("its superblock")))
}
