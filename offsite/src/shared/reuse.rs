//! Finds the pieces of a new file that the bucket has, and chooses the folders that are worth keeping for them.

use std::{collections::BTreeMap, fs, io, os::unix::fs::FileExt};

use anyhow::Result;
use model::OffsiteIndex;
use tokio::task::spawn_blocking;

use super::{Folder, Hash, Index, LIST_PIECES, Object, hash};
use crate::{Damage, File, Store};

/// Limits the bytes that a file keeps in the bucket, and that its restore reads, in percent of its own.
const MAX_COST_PERCENT: u64 = 160;
/// A folder is not kept for less than this share of it.
const MIN_USE_PERCENT: u64 = 25;
/// A hash, and then the number of its part, counted from 1, and its offset there.
const SLOT_BYTES: usize = 24;

/// The pieces of earlier files. Their table is on disk, because it takes 768 MiB for each TiB.
pub(super) struct Known {
    pub folders: Vec<Folder>,
    pub parts: Vec<Object>,
    table: fs::File,
    slots: u64,
}

impl Known {
    /// Returns the part that has a piece, and its offset there.
    pub fn find(&self, hash: Hash) -> io::Result<Option<(usize, u32)>> {
        Ok(if self.parts.is_empty() { None } else { self.probe(hash)?.1 })
    }

    /// Returns the position of the hash's slot, or of the free one that it would get.
    fn probe(&self, hash: Hash) -> io::Result<(u64, Option<(usize, u32)>)> {
        let first = (hash % Hash::from(self.slots)) as u64;
        for slot in (first..self.slots).chain(0..first) {
            let (at, mut bytes) = (slot * SLOT_BYTES as u64, [0; SLOT_BYTES]);
            self.table.read_exact_at(&mut bytes, at)?;
            let number = |at: usize| bytes[at..].first_chunk().map_or(0, |it| u32::from_le_bytes(*it));
            match (number(16) as usize).checked_sub(1) {
                None => return Ok((at, None)),
                Some(part) if bytes[..16] == hash.to_le_bytes() => return Ok((at, Some((part, number(20))))),
                Some(_) => {}
            }
        }
        Err(io::Error::other("an index counts fewer pieces than it has"))
    }

    fn add(&self, hash: Hash, part: usize, offset: u32) -> io::Result<()> {
        let (at, None) = self.probe(hash)? else { return Ok(()) };
        let slot = [&hash.to_le_bytes()[..], &(part as u32 + 1).to_le_bytes(), &offset.to_le_bytes()].concat();
        self.table.write_all_at(&slot, at)
    }
}

impl Store {
    /// Reads the lists of `bases`. What is damaged or missing is left out, and so is uploaded again.
    pub(super) async fn known(&self, bases: &[(File, String)], table: fs::File) -> Result<Known> {
        let mut indexes = Vec::new();
        for (file, key) in bases {
            indexes.extend(unless_damaged(self.shared_index(file, key).await)?.map(|index| (file, index)));
        }
        let slots = 1 + 2 * indexes.iter().map(|(_, index)| index.pieces).sum::<u64>();
        table.set_len(slots * SLOT_BYTES as u64)?;
        let (mut known, mut numbers) =
            (Known { folders: Vec::new(), parts: Vec::new(), table, slots }, BTreeMap::new());
        for (file, index) in indexes {
            let of_index = self.enter_parts(&index, &mut known, &mut numbers).await?;
            for list in &index.lists {
                let pieces = unless_damaged(self.pieces(file, &index, list).await)?.unwrap_or_default();
                let of_index = of_index.clone();
                let enter = move || {
                    for piece in pieces {
                        of_index[piece.part as usize]
                            .map_or(Ok(()), |part| known.add(piece.hash, part, piece.offset))?;
                    }
                    io::Result::Ok(known)
                };
                known = spawn_blocking(enter).await??;
            }
        }
        Ok(known)
    }

    /// Returns the number in `known` of each part of the index that the bucket lists.
    async fn enter_parts(
        &self,
        index: &Index,
        known: &mut Known,
        numbers: &mut BTreeMap<(usize, String), usize>,
    ) -> Result<Vec<Option<usize>>> {
        let mut of_index = vec![None; index.parts.len()];
        for (theirs, folder) in index.folders.iter().enumerate() {
            let ours = known.folders.iter().position(|it| it.name == folder.name).unwrap_or(known.folders.len());
            known.folders.extend((ours == known.folders.len()).then(|| folder.clone()));
            let listed = self.listed(&folder.name).await?;
            for (number, object) in of_index.iter_mut().zip(&index.parts).filter(|(_, it)| it.folder == theirs) {
                if listed.has(&self.path(&folder.name, &object.name), &object.part) {
                    *number = Some(*numbers.entry((ours, object.name.clone())).or_insert_with(|| {
                        known.parts.push(Object { folder: ours, ..object.clone() });
                        known.parts.len() - 1
                    }));
                }
            }
        }
        Ok(of_index)
    }
}

fn unless_damaged<T>(outcome: Result<T>) -> Result<Option<T>> {
    outcome.map(Some).or_else(|error| error.downcast::<Damage>().map(|_| None))
}

/// What a new file would take from each known folder.
pub(super) struct Survey {
    used: Vec<u64>,
    /// The bytes that a restore would fetch.
    fetched: Vec<u64>,
    /// For each part, the last list that names it.
    last_list: Vec<Option<usize>>,
    pieces: usize,
}

impl Survey {
    pub fn new(known: &Known) -> Self {
        let (used, last_list) = (vec![0; known.folders.len()], vec![None; known.parts.len()]);
        Self { fetched: used.clone(), used, last_list, pieces: 0 }
    }

    pub fn count(&mut self, known: &Known, piece: &[u8]) -> io::Result<()> {
        let list = self.pieces / LIST_PIECES;
        self.pieces += 1;
        if let Some((number, _)) = known.find(hash(piece))? {
            let part = &known.parts[number];
            self.used[part.folder] += piece.len() as u64;
            if self.last_list[number].replace(list) != Some(list) {
                self.fetched[part.folder] += part.bytes;
            }
        }
        Ok(())
    }

    /// Lists the parts to reuse. The folders that are used least are given up, and their pieces uploaded again.
    pub fn choose(&self, known: &Known, file_bytes: u64) -> Vec<usize> {
        let cost = |folder: usize| known.folders[folder].bytes.max(self.fetched[folder]).max(1);
        let permille = |folder: usize| self.used[folder] * 1000 / cost(folder);
        let mut kept: Vec<usize> = (0..self.used.len()).filter(|it| permille(*it) >= MIN_USE_PERCENT * 10).collect();
        kept.sort_by_key(|it| std::cmp::Reverse(self.used[*it]));
        kept.truncate(OffsiteIndex::MAX_FOLDERS - 1);
        kept.sort_by_key(|it| std::cmp::Reverse(permille(*it)));
        let total = |kept: &[usize]| kept.iter().fold(file_bytes, |sum, it| sum + cost(*it) - self.used[*it]);
        while total(&kept) * 100 > file_bytes * MAX_COST_PERCENT {
            kept.pop();
        }
        let is_reused = |part: &usize| self.last_list[*part].is_some() && kept.contains(&known.parts[*part].folder);
        (0..known.parts.len()).filter(is_reused).collect()
    }
}
