//! Tests the readers on what the real tools make: mkfs.ext4, mkfs.xfs, mkntfs, sfdisk, LVM, qemu-img, and the kernel.
//!
//! Each question goes through the reader's protocol, to a thread in place of its process.

#[path = "reading/choices.rs"]
mod choices;
#[path = "reading/exports.rs"]
mod exports;
#[path = "reading/filesystems.rs"]
mod filesystems;
#[path = "reading/kernel.rs"]
mod kernel;
#[path = "reading/layouts.rs"]
mod layouts;
#[path = "../../testkit/src/skip.rs"]
#[allow(dead_code, reason = "these tests need only a part of it")]
mod skip;

use std::{
    fs::{self, File},
    io::{BufReader, Read, Write},
    os::unix::{fs::FileExt, net::UnixStream},
    path::PathBuf,
    process::Command,
    thread,
};

use diskfiles::{
    Error,
    backup::Layout,
    protocol::{Answer, Asked, HEADER_BYTES, Job, Listing, Message, Place},
};
use tempfile::TempDir;

/// A folder in which a test makes its disks.
struct Bench(TempDir);

impl Bench {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// Returns `None`, and reports the test as skipped, unless it may use loop devices and mount these file systems.
    fn for_root(test: &str, filesystems: &[&str]) -> Option<Self> {
        let bench = Self::new();
        let known = filesystems.iter().map(|kind| format!("grep -qw {kind} /proc/filesystems || modprobe {kind}\n"));
        let may = bench.run(&format!("unshare -m true; losetup -f\n{}", known.collect::<String>())).is_ok();
        if !may {
            skip::skipped(test, &format!("it needs root, loop devices, and a kernel with {filesystems:?}"));
        }
        may.then_some(bench)
    }

    fn run(&self, script: &str) -> Result<(), String> {
        let script = format!("PATH=$PATH:/usr/sbin:/sbin\n{script}");
        let done =
            Command::new("bash").args(["-euo", "pipefail", "-c", &script]).current_dir(&self.0).output().unwrap();
        if done.status.success() {
            Ok(())
        } else {
            Err(String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into())
        }
    }

    #[track_caller]
    fn sh(&self, script: &str) -> &Self {
        if let Err(said) = self.run(script) {
            panic!("{script}\n{said}");
        }
        self
    }

    /// Runs a script whose mounts nobody else sees, and which end with it.
    #[track_caller]
    fn mounting(&self, script: &str) -> &Self {
        fs::write(self.path("script"), script).unwrap();
        self.sh("mkdir -p mnt; unshare -m bash -euo pipefail script")
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn bytes(&self, name: &str) -> Vec<u8> {
        fs::read(self.path(name)).unwrap()
    }

    fn raw(&self, name: &str) -> Backup {
        Backup { files: vec![self.path(name)], layout: Layout { is_raw: true, ..Layout::default() } }
    }

    /// Takes qcow2 files as a chain, newest first.
    fn chain(&self, names: &[&str], data_disks: &[&str]) -> Backup {
        let data_disks: Vec<String> = data_disks.iter().map(|name| (*name).into()).collect();
        let layout = Layout { is_raw: false, has_parts: !data_disks.is_empty(), data_disks };
        Backup { files: names.iter().map(|name| self.path(name)).collect(), layout }
    }

    /// Appends files to a backup as a host does: pairs of a part's name and its file.
    fn append(&self, backup: &str, parts: &[(&str, &str)]) {
        use std::io::{Seek, SeekFrom};
        let mut file = File::options().write(true).open(self.path(backup)).unwrap();
        file.seek(SeekFrom::Start(file.metadata().unwrap().len().next_multiple_of(64 << 10))).unwrap();
        let mut archive = zip::ZipWriter::new(file);
        for (name, from) in parts {
            archive.start_file(*name, zip::write::SimpleFileOptions::default().large_file(true)).unwrap();
            archive.write_all(&self.bytes(from)).unwrap();
        }
        archive.finish().unwrap();
    }
}

struct Backup {
    files: Vec<PathBuf>,
    layout: Layout,
}

impl Backup {
    /// Plays the agent. Returns the answer, and the bytes after it.
    fn ask(&self, asked: Asked) -> Result<(Answer, Vec<u8>), Error> {
        let files: Vec<File> = self.files.iter().map(|file| File::open(file).unwrap()).collect();
        let file_bytes = files.iter().map(|file| file.metadata().unwrap().len()).collect();
        let (mut ours, theirs) = UnixStream::pair().unwrap();
        let reader =
            thread::spawn(move || diskfiles::reader::serve(BufReader::new(theirs.try_clone().unwrap()), theirs));
        ours.write_all(&Job { file_bytes, layout: self.layout.clone(), asked }.encode()).unwrap();
        let (mut header, mut answer, mut data) = ([0; HEADER_BYTES], None, Vec::new());
        while ours.read_exact(&mut header).is_ok() {
            let mut body = vec![0; Message::body_bytes(&header).unwrap()];
            ours.read_exact(&mut body).unwrap();
            match Message::decode(&header, body).unwrap() {
                Message::Read { file, offset, length } => {
                    let mut bytes = vec![0; length];
                    files[file].read_exact_at(&mut bytes, offset).unwrap();
                    ours.write_all(&bytes).unwrap();
                }
                Message::Answer(Answer::Failed(error)) => return Err(error),
                Message::Answer(other) => answer = Some(other),
                Message::Data(bytes) => data.extend_from_slice(&bytes),
            }
        }
        reader.join().unwrap().unwrap();
        Ok((answer.unwrap(), data))
    }

    /// `FILESYSTEM|PATH` names a file system.
    fn place(path: &str) -> Place {
        let (filesystem, path) = path.split_once('|').unwrap_or(("", path));
        Place { filesystem: filesystem.into(), path: path.into() }
    }

    #[track_caller]
    fn page(&self, path: &str, after: &str, limit: usize) -> Listing {
        match self.ask(Asked::List { place: Self::place(path), after: after.into(), limit }) {
            Ok((Answer::Listing(listing), _)) => listing,
            other => panic!("{path}: {other:?}"),
        }
    }

    #[track_caller]
    fn names(&self, path: &str) -> Vec<String> {
        self.page(path, "", 10_000).entries.into_iter().map(|entry| entry.name).collect()
    }

    /// Describes each file system in a line.
    fn filesystems(&self) -> Vec<String> {
        let all = self.page("", "", 1).filesystems.into_iter();
        all.map(|it| format!("{} {} {}{}", it.name, it.kind, it.mounted_at, it.unreadable).trim().into()).collect()
    }

    fn download(&self, asked: Asked, offset: u64) -> Result<Vec<u8>, Error> {
        let (Answer::File(file), bytes) = self.ask(asked)? else { panic!("it is no file") };
        assert_eq!(file.size_bytes, offset + bytes.len() as u64);
        Ok(bytes)
    }

    #[track_caller]
    fn file(&self, path: &str) -> Vec<u8> {
        self.download(Asked::File { place: Self::place(path), offset: 0 }, 0).unwrap()
    }

    #[track_caller]
    fn refusal(&self, path: &str) -> String {
        self.download(Asked::File { place: Self::place(path), offset: 0 }, 0).map(drop).unwrap_err().to_string()
    }
}
