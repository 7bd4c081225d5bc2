//! Patches and builds a copy of the work tree, for `make sabotage`, `make jepsen-selftest` and `make upgrade`. The copy
//! is in the build folder. The work tree itself is never touched.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, de::DeserializeOwned};

/// A replacement of one text in one source file.
#[derive(Clone, Deserialize)]
pub struct Patch {
    /// Path from the top of the tree.
    pub file: String,
    /// Text that must occur exactly once in the file.
    pub from: String,
    pub to: String,
}

/// Returns the work tree that this was built from.
///
/// # Errors
/// When there is none.
pub fn work_tree() -> Result<&'static Path> {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().context("the crate is in the workspace")
}

/// Reads a TOML file of the work tree that lists patches.
///
/// # Errors
/// When it cannot be read, or has another form.
pub fn read_list<T: DeserializeOwned>(file: &str) -> Result<T> {
    Ok(toml::from_str(&fs::read_to_string(work_tree()?.join(file))?)?)
}

/// A copy of the work tree. One process has it at a time.
pub struct Tree {
    path: PathBuf,
    _lock: fs::File,
}

impl Tree {
    /// Takes the copy of this name, and waits while another process has it. [`Self::patch`] fills it.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn open(name: &str) -> Result<Self> {
        let root = work_tree()?;
        let folder = std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from).join(name);
        fs::create_dir_all(&folder)?;
        let lock = fs::File::open(&folder)?;
        lock.lock()?;
        Ok(Self { path: folder.join("tree"), _lock: lock })
    }

    /// Makes the copy equal to the work tree with these patches. Each applies to what the earlier ones have left.
    ///
    /// # Errors
    /// When a patch's text is in no place or in several, or git or the disk fails.
    pub fn patch(&self, patches: &[Patch]) -> Result<()> {
        let root = work_tree()?;
        let mut patched = BTreeMap::new();
        for Patch { file, from, to } in patches {
            let text = match patched.remove(file.as_str()) {
                Some(text) => text,
                None => fs::read_to_string(root.join(file)).with_context(|| file.clone())?,
            };
            let places = text.matches(from).count();
            ensure!(places == 1, "{file} has this {places} times: {from}");
            patched.insert(file.as_str(), text.replace(from, to));
        }
        copy_files(root, &self.path, patched)
    }

    /// Runs cargo in the copy.
    ///
    /// # Errors
    /// When it does not run.
    pub fn cargo(&self, arguments: &[&str], release: bool) -> Result<Output> {
        let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        // What follows `--` is the test program's.
        let (own, passed) = arguments.split_at(arguments.iter().position(|it| *it == "--").unwrap_or(arguments.len()));
        command.args(own).arg("--locked").args(release.then_some("--release")).args(passed);
        command.current_dir(&self.path).env("CARGO_TARGET_DIR", self.build_folder());
        command.output().context("cargo does not run")
    }

    /// Builds the program `trefoil` from the copy, and returns its path. `what` names the program in an error.
    ///
    /// # Errors
    /// When it does not compile.
    pub fn build_program(&self, what: &str, release: bool) -> Result<PathBuf> {
        let built = self.cargo(&["build", "--workspace", "--bin", "trefoil", "--quiet"], release)?;
        ensure!(built.status.success(), "{what} does not compile: {}", last_error(&built.stderr));
        Ok(self.build_folder().join(if release { "release" } else { "debug" }).join("trefoil"))
    }

    /// Returns the copy's own build folder. In a shared one, cargo would treat the tree and its copy as the same
    /// packages, and mix up their artifacts.
    fn build_folder(&self) -> PathBuf {
        self.path.with_file_name("target")
    }
}

/// Copies all files that git tracks or does not ignore, or writes their patched text. Unchanged files stay untouched,
/// so that little is rebuilt.
fn copy_files(root: &Path, tree: &Path, mut patched: BTreeMap<&str, String>) -> Result<()> {
    let listed = Command::new("git").args(["ls-files", "-co", "--exclude-standard"]).current_dir(root).output()?;
    if !listed.status.success() {
        bail!("git cannot list the tree: {}", String::from_utf8_lossy(&listed.stderr));
    }
    let list = String::from_utf8(listed.stdout)?;
    let list_path = tree.join("copied-files");
    let earlier = fs::read_to_string(&list_path).unwrap_or_default();
    for gone in earlier.lines().filter(|name| !root.join(name).exists() && tree.join(name).exists()) {
        fs::remove_file(tree.join(gone))?;
    }
    for name in list.lines().filter(|name| root.join(name).is_file()) {
        let from = patched.remove(name).map_or_else(|| fs::read(root.join(name)), |text| Ok(text.into_bytes()))?;
        let to = tree.join(name);
        if fs::read(&to).is_ok_and(|there| there == from) {
            continue;
        }
        fs::create_dir_all(to.parent().context("a file has a folder")?)?;
        fs::write(&to, from).with_context(|| format!("cannot copy {name}"))?;
    }
    Ok(fs::write(list_path, list)?)
}

/// Returns the first error of a compiler.
pub fn last_error(stderr: &[u8]) -> String {
    let text = String::from_utf8_lossy(stderr);
    let line = text.lines().find(|line| line.starts_with("error")).or_else(|| text.lines().last());
    line.unwrap_or_default().to_owned()
}
