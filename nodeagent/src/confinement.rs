//! Closes each guest's files to other users and other guests (ADR 0079).
//!
//! ```text
//! DIR/images/             root       0700
//! DIR/vms/vm-17/          root:GUEST 0710    only the guest's account may enter, and it can create nothing
//! DIR/vms/vm-17/bases/    hard links to the images under its disk
//! DIR/vms/vm-17/discs/    hard links to the images in its CD drives
//! DIR/vms/vm-17/tpm/      GUEST      0700    the one place where it can, for swtpm
//! DIR/quarantine/…/       root:root  0700
//! ```
//! A folder's group is also the record of which account is taken. So it does not matter who owns a file inside, and an account is
//! free again as soon as its folder is closed or gone. Deliberately not here: AppArmor profiles, which libvirt writes.

use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder, File, Permissions},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, chown, lchown, symlink},
    path::{Path, PathBuf},
};

use nix::unistd::{getegid, geteuid};

use crate::{
    error::{HypervisorError, Result},
    files::{failed, names, remove_file},
    qcow2,
};

/// The names of the guests' accounts are this and a number.
pub const ACCOUNT_PREFIX: &str = "trefoil-guest-";

/// The folders in the agent's directory that hold one folder for each QEMU.
const PARENTS: [&str; 5] = ["vms", "quarantine", "rehearsals", "warm", "exports"];
const IMAGES: &str = "images";
const BASES: &str = "bases";
const DISCS: &str = "discs";

/// A user with its primary group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct User {
    pub uid: u32,
    pub gid: u32,
}

impl User {
    pub fn of_this_process() -> Self {
        Self { uid: geteuid().as_raw(), gid: getegid().as_raw() }
    }
}

/// The accounts that a host has for guests.
#[derive(Clone, Debug)]
pub struct Accounts {
    /// A file in the format of passwd(5).
    pub passwd: PathBuf,
    /// Holds a link for each account that was ever used, to the directory of the agent that used it. So two clouds on one host
    /// never share an account.
    pub claims: PathBuf,
}

impl Default for Accounts {
    fn default() -> Self {
        Self { passwd: "/etc/passwd".into(), claims: "/var/lib/libvirt/trefoil-accounts".into() }
    }
}

impl Accounts {
    /// Lists the accounts. The file is read directly, because a thousand look-ups by name would each read it again.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn list(&self) -> Result<Vec<User>> {
        let text = fs::read(&self.passwd).map_err(|e| failed("read", &self.passwd, e))?;
        let account = |line: &str| {
            let mut fields = line.strip_prefix(ACCOUNT_PREFIX)?.split(':');
            fields.next()?.parse::<u32>().ok()?;
            let user = User { uid: fields.nth(1)?.parse().ok()?, gid: fields.next()?.parse().ok()? };
            (user.uid != 0 && user.gid != 0).then_some(user)
        };
        Ok(String::from_utf8_lossy(&text).lines().filter_map(account).collect())
    }

    /// Returns the account that `folder` is open to, and opens it to a free one if there is none. Returns `None` if the host has
    /// no accounts. `root` is the agent's directory. Two calls for one `root` must not overlap.
    ///
    /// # Errors
    /// When all accounts are taken.
    pub fn assign(&self, root: &Path, folder: &Path) -> Result<Option<User>> {
        let (accounts, present) = (self.list()?, group_of(folder)?);
        if accounts.is_empty() {
            return Ok(None);
        }
        if let Some(own) = accounts.iter().find(|account| account.gid == present)
            && self.claim(*own, root)?
        {
            return Ok(Some(*own));
        }
        let taken = taken_groups(root)?;
        for account in accounts.iter().filter(|account| !taken.contains(&account.gid)) {
            if self.claim(*account, root)? {
                return open_to(folder, *account).map(|()| Some(*account));
            }
        }
        let count = accounts.len();
        Err(HypervisorError::Transient(format!(
            "all {count} accounts for guests are taken on its node; add more, from {ACCOUNT_PREFIX}{count} on"
        )))
    }

    /// Returns whether the account belongs to the agent of `root`, and makes it so if it belongs to no agent that still exists.
    fn claim(&self, account: User, root: &Path) -> Result<bool> {
        let link = self.claims.join(account.gid.to_string());
        let claim = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.claims)?;
            let lock = File::open(&self.claims)?;
            lock.lock()?;
            match fs::read_link(&link) {
                Ok(owner) if owner == root || owner.exists() => return Ok(owner == root),
                Ok(_) => fs::remove_file(&link)?,
                Err(_) => {}
            }
            symlink(root, &link).map(|()| true)
        };
        claim().map_err(|e| failed("make", &link, e))
    }
}

/// Makes the folder of one QEMU, closed to all. Other users may pass through its parent, and may not list it.
pub fn make_folder(folder: &Path) -> Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(|e| failed("make", folder, e))?;
    folder.parent().map_or(Ok(()), |parent| set_mode(parent, 0o711))
}

/// Makes a folder inside the folder of a QEMU, for the same user.
pub fn make_subfolder(folder: &Path) -> Result<()> {
    fs::create_dir_all(folder).map_err(|e| failed("make", folder, e))?;
    set_mode(folder, 0o711)
}

/// Lets this user's group pass through the folder, and nobody else.
pub fn open_to(folder: &Path, user: User) -> Result<()> {
    // The mode comes first: an interruption must not leave a group that cannot enter.
    set_mode(folder, 0o710)?;
    chown(folder, None, Some(user.gid)).map_err(|e| failed("hand over", folder, e))
}

/// Closes a folder to all, and so frees its account. Succeeds too when there is no folder.
pub fn close(folder: &Path) -> Result<()> {
    match chown(folder, None, Some(User::of_this_process().gid)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(e) => Err(failed("close", folder, e)),
        Ok(()) => set_mode(folder, 0o700),
    }
}

pub fn group_of(folder: &Path) -> Result<u32> {
    fs::metadata(folder).map(|found| found.gid()).map_err(|e| failed("look at", folder, e))
}

/// Makes a file this user's alone.
pub fn give(file: &Path, user: User) -> Result<()> {
    set_mode(file, 0o600)?;
    lchown(file, Some(user.uid), Some(user.gid)).map_err(|e| failed("hand over", file, e))
}

/// Makes an empty file for this user, who cannot create one in its folder.
pub fn give_empty(file: &Path, user: User) -> Result<()> {
    remove_file(file)?;
    File::options().write(true).create_new(true).mode(0o600).open(file).map_err(|e| failed("make", file, e))?;
    give(file, user)
}

/// Closes the image store, and the folders that an earlier version left open to all. Disturbs no running guest.
pub fn close_all(root: &Path) -> Result<()> {
    let images = root.join(IMAGES);
    fs::create_dir_all(&images).map_err(|e| failed("make", &images, e))?;
    let device = |dir: &Path| fs::metadata(dir).map(|found| found.dev()).ok();
    set_mode(&images, if device(&images) == device(&root.join("vms")) { 0o700 } else { 0o711 })?;
    for (folder, found) in folders(root)? {
        if found.mode() & 0o007 == 0 {
            continue;
        }
        for entry in fs::read_dir(&folder).map_err(|e| failed("list", &folder, e))?.flatten() {
            // A console log may be rotated away meanwhile. The folder's own mode covers what fails here.
            if entry.file_type().is_ok_and(|kind| !kind.is_dir() && !kind.is_symlink()) {
                let _ = set_mode(&entry.path(), 0o600);
            }
        }
        // libvirt has given the disk of a running guest to the user of its QEMU.
        match fs::metadata(folder.join("disk.qcow2")) {
            Ok(disk) if folder.starts_with(root.join("vms")) => {
                open_to(&folder, User { uid: disk.uid(), gid: disk.gid() })?;
            }
            _ => close(&folder)?,
        }
    }
    Ok(())
}

/// Returns the image store if other users can open an image in it by its name.
pub fn open_store(root: &Path) -> Option<PathBuf> {
    Some(root.join(IMAGES)).filter(|images| fs::metadata(images).is_ok_and(|found| found.mode() & 0o001 != 0))
}

/// Returns the first folder on the way to `dir` that other users cannot pass through.
pub fn closed_ancestor(dir: &Path) -> Option<&Path> {
    dir.ancestors().filter(|dir| fs::metadata(dir).is_ok_and(|found| found.mode() & 0o001 == 0)).last()
}

/// Makes these images readable from a guest's folder, and returns the paths to open them by. Hard links share the page cache, and
/// keep their names, by which an increment finds its parent.
pub fn link_bases(folder: &Path, images: &[PathBuf]) -> Result<Vec<PathBuf>> {
    link_into(&folder.join(BASES), images)
}

/// As [`link_bases`], for the images in the guest's CD drives.
pub fn link_discs<const DRIVES: usize>(
    folder: &Path,
    discs: &[Option<PathBuf>; DRIVES],
) -> Result<[Option<PathBuf>; DRIVES]> {
    let mut links = discs.clone();
    for link in links.iter_mut().flatten() {
        *link = link_into(&folder.join(DISCS), std::slice::from_ref(link))?.remove(0);
    }
    Ok(links)
}

/// Removes the links to all discs but these. A link would keep a deleted image's space in use.
pub fn keep_discs(folder: &Path, kept: &[PathBuf]) -> Result<()> {
    let discs = folder.join(DISCS);
    let linked = if discs.exists() { names(&discs)? } else { Vec::new() };
    linked
        .iter()
        .map(|name| discs.join(name))
        .filter(|link| !kept.contains(link))
        .try_for_each(|link| remove_file(&link))
}

/// Links images into a folder inside a guest's, and returns the paths to open them by.
pub fn link_into(subfolder: &Path, images: &[PathBuf]) -> Result<Vec<PathBuf>> {
    make_subfolder(subfolder)?;
    let inode = |file: &Path| fs::symlink_metadata(file).map(|found| (found.dev(), found.ino()));
    let mut links = Vec::new();
    for image in images {
        let link = subfolder.join(image.file_name().unwrap_or_default());
        // The store replaces a damaged image by a new file.
        if inode(&link).ok() != Some(inode(image).map_err(|e| failed("look at", image, e))?) {
            remove_file(&link)?;
            if let Err(error) = fs::hard_link(image, &link) {
                return without_links(subfolder, images, failed("link", image, error));
            }
        }
        links.push(link);
    }
    Ok(links)
}

/// As [`link_bases`], for the images that a disk's header names. The guest's QEMU could write that header, so it may name only
/// what the guest was given before.
pub fn link_named_bases(disk: &Path) -> Result<Vec<PathBuf>> {
    let (folder, images) = (disk.with_file_name(""), qcow2::files_under(disk));
    let was_given = |image: &&PathBuf| folder.join(BASES).join(image.file_name().unwrap_or_default()).is_file();
    match images.iter().find(|image| !was_given(image)) {
        Some(image) if folder.join(BASES).exists() => {
            Err(HypervisorError::Permanent(format!("its disk names {}, which is not its image", image.display())))
        }
        _ if images.is_empty() => Ok(images),
        _ => link_bases(&folder, &images),
    }
}

/// Lets guests open images in the store itself, as they must if it is on another file system.
fn without_links(subfolder: &Path, images: &[PathBuf], why: HypervisorError) -> Result<Vec<PathBuf>> {
    let store = subfolder.ancestors().nth(3).map(|root| root.join(IMAGES));
    let Some(store) = store.filter(|store| store.exists()) else { return Err(why) };
    tracing::debug!(%why, "a guest reads its image from the store");
    set_mode(&store, 0o711)?;
    fs::remove_dir_all(subfolder).map_err(|e| failed("remove", subfolder, e))?;
    Ok(images.to_vec())
}

/// Returns the groups of all folders of QEMUs under the agent's directory.
pub fn taken_groups(root: &Path) -> Result<BTreeSet<u32>> {
    Ok(folders(root)?.iter().map(|(_, found)| found.gid()).collect())
}

fn folders(root: &Path) -> Result<Vec<(PathBuf, fs::Metadata)>> {
    let mut found = Vec::new();
    for parent in PARENTS.map(|name| root.join(name)) {
        let entries = match fs::read_dir(&parent) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
            other => other.map_err(|e| failed("list", &parent, e))?,
        };
        // A folder that is removed meanwhile is left out.
        found.extend(entries.flatten().filter_map(|entry| Some((entry.path(), entry.metadata().ok()?))));
    }
    found.retain(|(_, found)| found.is_dir());
    Ok(found)
}

fn set_mode(path: &Path, mode: u32) -> Result<()> {
    fs::set_permissions(path, Permissions::from_mode(mode)).map_err(|e| failed("set the mode of", path, e))
}

#[cfg(test)]
mod tests;
