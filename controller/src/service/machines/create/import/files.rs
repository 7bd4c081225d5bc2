//! Finds and judges the files of another hypervisor's VM, by way of a host that reaches their export.

use std::{collections::BTreeSet, time::Duration};

use api::{
    descriptor::{self, Descriptor, Disk, DiskFormat, MAX_DISKS, Origin, vmdk},
    error::{ApiError, ErrorCode},
    proto::{ForeignFile, ImportCheck, ReadForeignFileRequest, node_data_client::NodeDataClient},
    qcow2, size_text,
};
use model::{FileStamp, ImageFormat, SourceFile, StoragePoolId, path_in_export};
use tonic::transport::Channel;

use super::{MIB, SOURCE};

/// Limits the wait for one file, within what a client waits for the whole call.
const TIMEOUT: Duration = Duration::from_secs(4);
/// Limits the places at which one disk is looked for.
const MAX_PLACES: usize = 64;
/// The files that a datastore has thousands of. No folder is named like them.
const OF_DISKS: [&str; 5] = [".vmdk", ".qcow2", ".raw", ".img", ".iso"];

pub(super) struct Export {
    /// One connection serves all files.
    pub host: NodeDataClient<Channel>,
    pub pool: StoragePoolId,
    pub name: String,
}

/// An original, with each disk's file and size. `check` has what stands in the way so far.
#[derive(Default)]
pub(super) struct Read {
    pub vm: Descriptor,
    pub disks: Vec<(SourceFile, u64)>,
    pub check: ImportCheck,
    /// The descriptor's name without its extension.
    pub stem: String,
}

/// The inner error is the rest of a sentence that begins with a file's name.
type Judged<T> = Result<Result<T, String>, ApiError>;

impl Export {
    /// Reads the VM whose descriptor is at this path. With the descriptor's `text`, the path is a folder.
    pub async fn read_vm(&self, path: &str, text: &str) -> Result<Read, ApiError> {
        let (folder, name) = if text.is_empty() { split(path) } else { (path, "") };
        let vm = if text.is_empty() { self.descriptor(path).await? } else { descriptor::read(text) };
        self.with_disks(vm.map_err(|why| self.refusal(path, &why))?, folder, name).await
    }

    /// Lists what in a folder may be a descriptor or a VM's folder, sorted. Returns `None` for a file.
    pub async fn entries(&self, path: &str) -> Result<Option<BTreeSet<String>>, ApiError> {
        let top = self.read(path, 0).await?.unwrap_or_default();
        let is_disk = |name: &String| OF_DISKS.iter().any(|it| name.ends_with(it));
        let names = top.names.iter().filter(|it| !it.starts_with('.') && !is_disk(it));
        Ok(top.is_folder.then(|| names.filter_map(|name| path_in_export(&format!("{path}/{name}")).ok()).collect()))
    }

    /// Reads a VM that a check of its folder has come upon. Returns `None` if the file describes none.
    pub async fn read_found(&self, path: &str) -> Result<Option<Read>, ApiError> {
        let (folder, name) = split(path);
        if !descriptor::is_named_like_one(name) {
            return Ok(None);
        }
        let vm = match self.descriptor(path).await? {
            Ok(vm) => vm,
            // Other programs have files with the other two extensions.
            Err(_) if !name.ends_with(".vmx") => return Ok(None),
            Err(why) => {
                let obstacles = vec![format!("its descriptor {why}")];
                Descriptor { origin: Origin::Vmware, obstacles, ..Descriptor::default() }
            }
        };
        self.with_disks(vm, folder, name).await.map(Some)
    }

    async fn descriptor(&self, path: &str) -> Judged<Descriptor> {
        Ok(self.read(path, descriptor::MAX_BYTES).await?.and_then(|file| match file {
            ForeignFile { is_folder: true, .. } => Err("is a folder; name the descriptor of one VM in it".into()),
            _ if file.size_bytes > descriptor::MAX_BYTES => {
                Err("is too large for a descriptor; name a .vmx, .conf or .xml".into())
            }
            _ => descriptor::decode(&file.head).and_then(|text| descriptor::read(&text)),
        }))
    }

    async fn with_disks(&self, vm: Descriptor, folder: &str, name: &str) -> Result<Read, ApiError> {
        let source = format!("{}:{}", self.name, format!("{folder}/{name}").trim_matches('/'));
        let stem = name.rsplit_once('.').map_or(name, |(stem, _)| stem).into();
        let mut read = Read { stem, check: ImportCheck { source, ..Default::default() }, ..Read::default() };
        for disk in vm.disks.iter().filter(|_| vm.disks.len() <= MAX_DISKS) {
            match self.disk(&vm, disk, folder).await? {
                // Another storage may have a file of the same name.
                Ok((file, bytes)) if disk.capacity_bytes.is_some_and(|stated| stated.abs_diff(bytes) > MIB) => {
                    read.check.obstacles.push(format!(
                        "its disk {:?} has {} by the descriptor, and {} has {}; if that is its file, run 'qm rescan' there",
                        disk.href,
                        size_text(disk.capacity_bytes.unwrap_or_default()),
                        file.path,
                        size_text(bytes)
                    ));
                }
                Ok((file, bytes)) => {
                    let ends = |path: &str| path.rsplit('/').nth(1).map(str::to_owned);
                    if vm.origin == Origin::Libvirt && ends(&disk.href) != ends(&file.path) {
                        let (href, path) = (&disk.href, &file.path);
                        read.check
                            .left_out
                            .push(format!("its disk {href:?} is found by its file's name alone, as {path}"));
                    }
                    read.disks.push((file, bytes));
                }
                Err(why) => read.check.obstacles.push(format!("its disk {:?} {why}", disk.href)),
            }
        }
        if vm.origin == Origin::Vmware {
            let folders = read.disks.iter().map(|(file, _)| split(&file.path).0).chain([folder]);
            let lock = self.lock_in(folders.collect()).await?;
            read.check
                .last_steps
                .extend(lock.map(|it| format!("VMware has it open, as {it:?} shows; shut it down there")));
        }
        Ok(Read { vm, ..read })
    }

    /// Returns the first of VMware's lock files in these folders.
    async fn lock_in(&self, folders: BTreeSet<&str>) -> Result<Option<String>, ApiError> {
        for folder in folders {
            let names = self.read(folder, 0).await?.unwrap_or_default().names;
            if let Some(lock) = names.iter().filter(|it| it.starts_with(".lck-") || it.ends_with(".lck")).min() {
                return Ok(Some(format!("{folder}/{lock}").trim_start_matches('/').into()));
            }
        }
        Ok(None)
    }

    async fn disk(&self, vm: &Descriptor, disk: &Disk, folder: &str) -> Judged<(SourceFile, u64)> {
        let Some(format) = disk.format else { return Ok(Err("is no flat VMDK, raw file or qcow2".into())) };
        let most_bytes = if format == DiskFormat::Vmdk { descriptor::MAX_BYTES } else { qcow2::HEADER_BYTES as u64 };
        let mut why = format!("is not in storage pool {}", self.name);
        for place in vm.places_of(disk, folder).iter().take(MAX_PLACES) {
            let path = match path_in_export(place) {
                Ok(path) => path,
                Err(why) => return Ok(Err(why.into())),
            };
            match self.read(&path, most_bytes).await? {
                Ok(file) if !file.is_folder => return self.data_of(path, &file, format).await,
                Err(other) if vm.origin == Origin::Vmware => why = other,
                _ => {}
            }
        }
        Ok(Err(why))
    }

    async fn data_of(&self, path: String, file: &ForeignFile, format: DiskFormat) -> Judged<(SourceFile, u64)> {
        let source = |path, format, file: &ForeignFile| SourceFile {
            path,
            format,
            stamp: FileStamp { bytes: file.size_bytes, modified_nanos: file.modified_nanos },
        };
        Ok(match format {
            _ if file.size_bytes == 0 => Err("is empty".into()),
            DiskFormat::Raw => Ok((source(path, ImageFormat::Raw, file), file.size_bytes)),
            DiskFormat::Qcow2 => size_of_qcow2(&file.head).map(|bytes| (source(path, ImageFormat::Qcow2, file), bytes)),
            DiskFormat::Vmdk => {
                let flat = vmdk::flat_file(&file.head).and_then(|(name, bytes)| {
                    let flat = path_in_export(&format!("{}/{name}", split(&path).0));
                    Ok((flat.map_err(|why| format!("has its data in {name:?}, which {why}"))?, bytes))
                });
                let (path, bytes) = match flat {
                    Ok(flat) => flat,
                    Err(why) => return Ok(Err(why)),
                };
                match self.read(&path, 0).await? {
                    Err(why) => Err(format!("has its data in {path:?}, which {why}")),
                    Ok(flat) if flat.size_bytes < bytes => Err(format!("has its data in {path:?}, which is cut off")),
                    Ok(flat) => Ok((source(path, ImageFormat::Raw, &flat), bytes)),
                }
            }
        })
    }

    async fn read(&self, path: &str, most_bytes: u64) -> Judged<ForeignFile> {
        let asked = ReadForeignFileRequest { pool: self.name.clone(), path: path.into(), most_bytes };
        let late = |_| ErrorCode::Unavailable.error(format!("storage pool {} does not answer in time", self.name));
        let file = tokio::time::timeout(TIMEOUT, self.host.clone().read_foreign_file(asked))
            .await
            .map_err(late)??
            .into_inner();
        Ok(if file.problem.is_empty() { Ok(file) } else { Err(file.problem) })
    }

    fn refusal(&self, path: &str, why: &str) -> ApiError {
        ApiError::invalid(format!("{}:{path} {why}", self.name)).about(SOURCE)
    }
}

fn size_of_qcow2(head: &[u8]) -> Result<u64, String> {
    let header = qcow2::Header::read(head).map_err(|_| "is no qcow2 file, although its descriptor says so")?;
    let why = match header {
        qcow2::Header { backing_name: Some(_), .. } => {
            "has a backing file; merge the two first, with 'qemu-img convert'"
        }
        qcow2::Header { external_data: true, .. } => "keeps its data in another file",
        qcow2::Header { encrypted: true, .. } => "is encrypted; decrypt it first",
        qcow2::Header { snapshots: 1.., .. } => "has snapshots, which would not come along; delete them first",
        qcow2::Header { virtual_bytes, .. } => return Ok(virtual_bytes),
    };
    Err(why.into())
}

fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}
