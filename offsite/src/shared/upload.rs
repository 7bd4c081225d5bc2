//! Uploads the pieces of a backup that the bucket lacks, and the lists of all its pieces.

use std::{collections::BTreeMap, fs, io, mem, ops::Range};

use anyhow::{Result, ensure};
use bytes::Bytes;
use futures::{
    FutureExt, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use model::Digest;
use tokio::task::spawn_blocking;

use super::{
    Folder, Index, LIST_PIECES, Object, Piece,
    cut::Cutter,
    hash,
    reuse::{Known, Survey},
};
use crate::{
    Damage, File, Part, REQUESTS, Store,
    file::{Listed, PARTS, encode, identity},
    s3::{Lock, OBJECT_BYTES},
};

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Part,
    List,
}

/// A complete object, and the number of pieces so far.
type Packed = (Kind, Vec<u8>, u64);

/// Sorts a file's pieces into parts and lists.
struct Packer {
    cutter: Cutter,
    known: Known,
    /// The number in the new index of each known part that is reused.
    reused: BTreeMap<usize, u32>,
    whole: blake3::Hasher,
    pieces: u64,
    part_number: u32,
    part: Vec<u8>,
    list: Vec<u8>,
}

impl Packer {
    /// Returns the objects that are complete, each with its kind.
    fn pack(&mut self, window: &[u8]) -> io::Result<Vec<(Kind, Vec<u8>)>> {
        let mut complete = Vec::new();
        for piece in self.cutter.cut(window) {
            let hash = hash(piece);
            self.whole.update(piece);
            let found = if self.reused.is_empty() { None } else { self.known.find(hash)? };
            let (part, offset) = match found.and_then(|(part, offset)| Some((*self.reused.get(&part)?, offset))) {
                Some(place) => place,
                None => {
                    if (self.part.len() + piece.len()) as u64 > OBJECT_BYTES {
                        complete.push((
                            Kind::Part,
                            mem::replace(&mut self.part, Vec::with_capacity(OBJECT_BYTES as usize)),
                        ));
                        self.part_number += 1;
                    }
                    self.part.extend_from_slice(piece);
                    (self.part_number, (self.part.len() - piece.len()) as u32)
                }
            };
            self.list.extend(Piece { part, offset, length: piece.len() as u32, hash }.line().bytes());
            self.pieces += 1;
            if self.pieces.is_multiple_of(LIST_PIECES as u64) {
                complete.push((Kind::List, mem::take(&mut self.list)));
            }
        }
        if self.cutter.window().is_none() {
            complete.extend([(Kind::Part, mem::take(&mut self.part)), (Kind::List, mem::take(&mut self.list))]);
            complete.retain(|(_, bytes)| !bytes.is_empty());
        }
        Ok(complete)
    }
}

impl Store {
    /// Uploads a backup, without the pieces that it can share with `bases`, each given with its key. Any host can continue the
    /// upload. `scratch` is an empty file.
    ///
    /// # Errors
    /// [`Damage`] if `read` does not give the file's bytes.
    pub async fn upload_shared<F: Future<Output = Result<Bytes>> + Send>(
        &self,
        (file, key): (&File, &str),
        (bases, scratch): (&[(File, String)], fs::File),
        how: (Lock, u64),
        read: impl Fn(Range<u64>) -> F + Sync,
    ) -> Result<File> {
        let (known, reused) = survey(self.known(bases, scratch).await?, file, &read).await?;
        let mut index = index_of(&known, &reused);
        self.lock_reused(&index, how.0).await?;
        let packer = Packer {
            cutter: Cutter::new(file.bytes),
            known,
            part_number: reused.len() as u32,
            reused: reused.into_iter().zip(0..).collect(),
            whole: blake3::Hasher::new(),
            pieces: 0,
            part: Vec::new(),
            list: Vec::new(),
        };
        let (listed, own) = (&self.listed(&file.folder).await?, index.folders.len());
        let put = |(kind, plain, pieces): Packed| async move {
            let (object, stored) = self.put_once((file, key), listed, (kind, own), plain, how).await?;
            anyhow::Ok((kind, object, stored, pieces))
        };
        // One more part is being filled meanwhile.
        let at_once = if how.1 == 0 { PARTS - 1 } else { 1 };
        let written: Vec<_> =
            packed(packer, file, &read).map_ok(put).try_buffered(at_once).try_collect().boxed().await?;
        let (mut folder, mut stored_bytes) = (Folder { name: file.folder.clone(), key: key.into(), bytes: 0 }, 0);
        for (kind, object, stored, pieces) in written {
            (index.pieces, stored_bytes) = (pieces, stored_bytes + stored);
            if kind == Kind::Part {
                folder.bytes += object.bytes;
                index.parts.push(object);
            } else {
                index.lists.push(object);
            }
        }
        index.folders.push(folder);
        self.finish((file, key), index, stored_bytes, how).await
    }

    /// A reused part must be locked as long as the file's own.
    async fn lock_reused(&self, index: &Index, until: Lock) -> Result<()> {
        let extend = |object: Object| async move {
            let name = self.path(&index.folders[object.folder].name, &object.name);
            // This says nothing about the new file, and the next attempt does not count on the part.
            ensure!(self.s3.extend_lock(&name, object.part.version_id(), until).await?, "{name} has gone meanwhile");
            Ok(())
        };
        let parts = if until == 0 { Vec::new() } else { index.parts.clone() };
        stream::iter(parts).map(extend).buffer_unordered(REQUESTS).try_collect().await
    }

    /// Uploads an object unless an earlier attempt has. Its name follows from its bytes, because that attempt may have reused
    /// other pieces. Returns its stored length too.
    async fn put_once(
        &self,
        (file, key): (&File, &str),
        listed: &Listed,
        (kind, folder): (Kind, usize),
        plain: Vec<u8>,
        (lock, rate): (Lock, u64),
    ) -> Result<(Object, u64)> {
        let (blake3, plain) = spawn_blocking(move || (Digest::of(&plain).to_string(), plain)).await?;
        let kind = if kind == Kind::Part { "part" } else { "list" };
        // With the key in it, the name does not let the bucket's owner test a guess of the content.
        let name = format!("{kind}-{:.24}.zst.age", Digest::of(format!("{key}{blake3}").as_bytes()).to_string());
        let (path, bytes, to) = (self.path(&file.folder, &name), plain.len() as u64, identity(key)?.to_public());
        let (version, stored) = match listed.oldest(&path) {
            Some(there) => there,
            None => {
                let stored = spawn_blocking(move || encode(&plain, &[&to])).await??;
                (self.s3.put_version(&path, stored.clone(), lock, rate).await?, stored.len() as u64)
            }
        };
        Ok((Object { folder, name, bytes, part: Part { version, blake3 } }, stored))
    }

    /// Writes the index, and counts the objects in each of its folders.
    async fn finish(
        &self,
        (file, key): (&File, &str),
        index: Index,
        stored_bytes: u64,
        (lock, rate): (Lock, u64),
    ) -> Result<File> {
        let (names, to): (Vec<_>, _) =
            (index.folders.iter().map(|it| it.name.clone()).collect(), identity(key)?.to_public());
        let encoded = move || {
            let json = serde_json::to_vec(&index)?;
            anyhow::Ok((Digest::of(&json).to_string(), encode(&json, &[&to])?))
        };
        let (blake3, stored) = spawn_blocking(encoded).await??;
        let stored_bytes = stored_bytes + stored.len() as u64;
        let version = self.s3.put_version(&self.object(file, None), stored, lock, rate).await?;
        let mut folders = BTreeMap::new();
        for name in names {
            let objects = self.listed(&name).await?.objects();
            folders.insert(name, objects);
        }
        Ok(File { index: Part { version, blake3 }, stored_bytes, folders, ..file.clone() })
    }
}

/// Streams a file's objects. Fails at the end if the file has another digest.
fn packed<'a, F: Future<Output = Result<Bytes>> + Send + 'a>(
    packer: Packer,
    file: &'a File,
    read: &'a (impl Fn(Range<u64>) -> F + Sync),
) -> BoxStream<'a, Result<Packed>> {
    let next = move |mut packer: Packer| async move {
        let Some(range) = packer.cutter.window() else {
            let is_whole = *packer.whole.finalize().to_hex() == file.blake3;
            ensure!(is_whole, Damage("the copy that it was uploaded from is damaged".into()));
            return Ok(None);
        };
        let window = read(range).await?;
        let (complete, packer) = spawn_blocking(move || packer.pack(&window).map(|it| (it, packer))).await??;
        let complete: Vec<Result<Packed>> =
            complete.into_iter().map(|(kind, plain)| Ok((kind, plain, packer.pieces))).collect();
        anyhow::Ok(Some((stream::iter(complete), packer)))
    };
    stream::try_unfold(packer, next).try_flatten().boxed()
}

/// Reads the whole file once, if there is anything to share. Returns the known parts that it is to reuse.
async fn survey<F: Future<Output = Result<Bytes>>>(
    mut known: Known,
    file: &File,
    read: &impl Fn(Range<u64>) -> F,
) -> Result<(Known, Vec<usize>)> {
    let (mut cutter, mut survey) = (Cutter::new(file.bytes), Survey::new(&known));
    while let Some(range) = cutter.window().filter(|_| !known.parts.is_empty()) {
        let window = read(range).await?;
        let count = move || {
            cutter.cut(&window).into_iter().try_for_each(|piece| survey.count(&known, piece))?;
            io::Result::Ok((cutter, survey, known))
        };
        (cutter, survey, known) = spawn_blocking(count).await??;
    }
    let reused = survey.choose(&known, file.bytes);
    Ok((known, reused))
}

/// Begins an index with the reused parts, and their folders.
fn index_of(known: &Known, reused: &[usize]) -> Index {
    let (mut index, mut numbers) = (Index::default(), BTreeMap::new());
    for part in reused.iter().map(|number| &known.parts[*number]) {
        let folder = *numbers.entry(part.folder).or_insert_with(|| {
            index.folders.push(known.folders[part.folder].clone());
            index.folders.len() - 1
        });
        index.parts.push(Object { folder, ..part.clone() });
    }
    index
}
