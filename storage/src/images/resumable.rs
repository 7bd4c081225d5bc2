//! Uploads that can resume after an interruption. Each has a file named by its key, which also identifies its tenant (ADR 0067).

use std::{
    collections::BTreeSet,
    fs,
    io::{Seek, SeekFrom},
};

use model::Digest;

use super::{Books, Claim, ImageError, ImageStore, Incoming, Result, io_error, partial_name};

impl ImageStore {
    /// Returns the number of bytes of the upload that were received so far.
    pub fn upload_offset(&self, key: Digest) -> u64 {
        fs::metadata(self.dir.join(partial_name(key))).map_or(0, |file| file.len())
    }

    /// Continues an upload at `offset`. It does so even if the blob is stored already, because the sender must prove that it has
    /// all the bytes. `generation` is that of the first assignment that knows of the upload.
    ///
    /// # Errors
    /// `Busy` while another transfer writes it; `Gap`; `NoRoom`; `Io`.
    pub fn continue_upload(
        &self,
        key: Digest,
        digest: Digest,
        size_bytes: u64,
        offset: u64,
        generation: u64,
    ) -> Result<Incoming> {
        let claim = Claim::shared(self, key, digest)?;
        let kept = self.upload_offset(key).min(size_bytes);
        if offset > kept {
            return Err(ImageError::Gap { offset, kept });
        }
        self.check_room(size_bytes - kept)?;
        self.books().resumable.insert(key, generation);
        let (mut file, path) = (claim.open()?, claim.path());
        file.set_len(offset).and_then(|()| file.seek(SeekFrom::End(0))).map_err(io_error("cut", &path))?;
        Ok(Incoming { file, path, hasher: Box::default(), offset, size_bytes, claim })
    }

    /// Deletes the partial files of uploads that no longer have a quota reservation.
    pub(super) fn drop_unawaited(&self, generation: u64, awaited: &BTreeSet<Digest>) {
        let mut books = self.books();
        let Books { resumable, writing, .. } = &mut *books;
        resumable.retain(|key, since| {
            let name = partial_name(*key);
            let open = *since > generation || awaited.contains(key) || writing.contains(&name);
            if !open {
                // A finished upload has no partial file. A file that cannot be deleted is swept later.
                let _ = fs::remove_file(self.dir.join(name));
            }
            open
        });
    }
}
