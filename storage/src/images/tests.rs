//! Tests blobs against torn writes, resumed transfers and flipped bytes.

use super::*;

fn blob(len: usize) -> (Vec<u8>, Digest) {
    let bytes: Vec<u8> = (0..len).map(|i| (i * 31 % 251) as u8).collect();
    let digest = Digest::of(&bytes);
    (bytes, digest)
}

fn store() -> (tempfile::TempDir, ImageStore) {
    let dir = tempfile::tempdir().unwrap();
    let store = ImageStore::open(dir.path(), 0).unwrap();
    (dir, store)
}

fn writing(store: &ImageStore, digest: Digest, size: usize) -> Incoming {
    match store.begin(digest, size as u64).unwrap() {
        Begun::Writing(incoming) => incoming,
        Begun::Held(path) => panic!("{} is there already", path.display()),
    }
}

fn fetching(store: &ImageStore, digest: Digest, size: usize) -> Incoming {
    match store.resume(digest, size as u64).unwrap() {
        Begun::Writing(incoming) => incoming,
        Begun::Held(path) => panic!("{} is there already", path.display()),
    }
}

fn partials(dir: &tempfile::TempDir) -> usize {
    let files = fs::read_dir(dir.path().join("images")).unwrap();
    files.filter(|file| file.as_ref().unwrap().file_name().to_str().unwrap().ends_with(PARTIAL)).count()
}

fn put(store: &ImageStore, bytes: &[u8]) -> Digest {
    let digest = Digest::of(bytes);
    let mut incoming = writing(store, digest, bytes.len());
    incoming.write(bytes).unwrap();
    incoming.finish().unwrap();
    digest
}

#[test]
fn what_was_written_is_read_back_and_written_only_once() {
    let (_dir, store) = store();
    let (bytes, _) = blob(700_000);
    let digest = put(&store, &bytes);
    let (mut file, size) = store.read(digest).unwrap();
    let mut read = Vec::new();
    file.read_to_end(&mut read).unwrap();
    assert_eq!((read, size), (bytes, 700_000));
    assert!(matches!(store.begin(digest, 700_000), Ok(Begun::Held(_))));
    assert_eq!(store.list().unwrap().iter().map(|held| held.digest).collect::<Vec<_>>(), [digest]);
}

#[test]
fn an_empty_blob_is_a_blob() {
    let (_dir, store) = store();
    let digest = put(&store, &[]);
    assert_eq!(store.read(digest).unwrap().1, 0);
}

#[test]
fn a_fetch_that_broke_off_goes_on_where_it_ended() {
    let (dir, store) = store();
    let (bytes, digest) = blob(500_000);
    let mut incoming = fetching(&store, digest, bytes.len());
    incoming.write(&bytes[..123_456]).unwrap();
    drop(incoming);
    // Reopen the store, as a new process does after a crash.
    let store = ImageStore::open(dir.path(), 0).unwrap();
    let mut incoming = fetching(&store, digest, bytes.len());
    assert_eq!(incoming.offset(), 123_456);
    incoming.write(&bytes[123_456..]).unwrap();
    incoming.finish().unwrap();
    assert!(store.verified(digest).is_ok());
}

#[test]
fn a_torn_partial_is_discarded_when_it_does_not_hash_right_and_the_next_attempt_starts_at_zero() {
    let (dir, store) = store();
    let (bytes, digest) = blob(50_000);
    fs::write(dir.path().join(format!("images/{digest}.partial")), vec![0; 10_000]).unwrap();
    let mut incoming = fetching(&store, digest, bytes.len());
    assert_eq!(incoming.offset(), 10_000);
    incoming.write(&bytes[10_000..]).unwrap();
    assert!(matches!(incoming.finish(), Err(ImageError::Damaged { .. })));
    assert!(matches!(store.verified(digest), Err(ImageError::Missing(_))));
    let mut incoming = fetching(&store, digest, bytes.len());
    assert_eq!(incoming.offset(), 0);
    incoming.write(&bytes).unwrap();
    incoming.finish().unwrap();
}

#[test]
fn a_partial_that_is_too_long_starts_at_zero() {
    let (dir, store) = store();
    let (bytes, digest) = blob(100);
    fs::write(dir.path().join(format!("images/{digest}.partial")), vec![0; 101]).unwrap();
    assert_eq!(fetching(&store, digest, bytes.len()).offset(), 0);
}

#[test]
fn an_unfinished_blob_is_not_a_blob() {
    let (_dir, store) = store();
    let (bytes, digest) = blob(1_000);
    let mut incoming = fetching(&store, digest, bytes.len());
    incoming.write(&bytes[..999]).unwrap();
    assert!(matches!(incoming.finish(), Err(ImageError::Length { wanted: 1_000, found: 999, .. })));
    assert!(matches!(store.read(digest), Err(ImageError::Missing(_))));
    assert_eq!(store.list().unwrap(), []);
    // The bytes that came are kept.
    assert_eq!(fetching(&store, digest, bytes.len()).offset(), 999);
}

#[test]
fn more_bytes_than_announced_are_refused() {
    let (_dir, store) = store();
    let (bytes, digest) = blob(1_000);
    let mut incoming = writing(&store, digest, 999);
    assert!(matches!(incoming.write(&bytes), Err(ImageError::Length { .. })));
}

#[test]
fn a_flipped_byte_is_found_by_this_process_and_by_the_next() {
    let (dir, store) = store();
    let (bytes, _) = blob(300_000);
    let digest = put(&store, &bytes);
    let flip = || {
        let path = dir.path().join(format!("images/{digest}"));
        let mut damaged = bytes.clone();
        damaged[150_000] ^= 1;
        fs::remove_file(&path).unwrap();
        fs::write(&path, damaged).unwrap();
    };
    flip();
    assert!(matches!(store.read(digest), Err(ImageError::Damaged { .. })));
    assert!(matches!(store.read(digest), Err(ImageError::Missing(_))), "the damaged file is gone");
    put(&store, &bytes);
    flip();
    let next = ImageStore::open(dir.path(), 0).unwrap();
    assert!(matches!(next.read(digest), Err(ImageError::Damaged { .. })));
}

#[test]
fn the_first_that_is_whole_gets_the_name_and_nobody_waits_for_who_never_is() {
    let (dir, store) = store();
    let (bytes, digest) = blob(1000);
    let mut slow = writing(&store, digest, 1000);
    slow.write(&bytes[..1]).unwrap();
    let mut second = writing(&store, digest, 1000);
    let mut wrong = writing(&store, digest, 1000);
    wrong.write(&[0; 1000]).unwrap();
    assert!(matches!(wrong.finish(), Err(ImageError::Damaged { .. })));
    second.write(&bytes).unwrap();
    let mut third = fetching(&store, digest, 1000);
    let blob = second.finish().unwrap();
    let first = fs::metadata(&blob).unwrap().ino();
    third.write(&bytes).unwrap();
    assert_eq!(third.finish().unwrap(), blob);
    assert_eq!(fs::metadata(&blob).unwrap().ino(), first, "it may be a guest's disk already");
    assert_eq!(fs::read(store.verified(digest).unwrap()).unwrap(), bytes);
    drop(slow);
    assert_eq!(partials(&dir), 0, "what broke off is gone at once");
}

#[test]
fn a_blob_is_fetched_once_at_a_time() {
    let (_dir, store) = store();
    let (bytes, digest) = blob(10);
    let first = fetching(&store, digest, bytes.len());
    assert!(matches!(store.resume(digest, 10), Err(ImageError::Busy(_))));
    drop(first);
    assert_eq!(fetching(&store, digest, bytes.len()).offset(), 0);
}

#[test]
fn a_blob_that_was_used_is_not_idle() {
    let (dir, store) = store();
    let (bytes, digest) = blob(10);
    put(&store, &bytes);
    let hour = Duration::from_secs(3600);
    assert!(!store.remove(digest, hour).unwrap(), "written just now");
    let old = SystemTime::now() - 2 * hour;
    File::options().read(true).open(dir.path().join(format!("images/{digest}"))).unwrap().set_modified(old).unwrap();
    let store = ImageStore::open(dir.path(), 0).unwrap();
    assert!(store.list().unwrap()[0].idle >= hour);
    store.read(digest).unwrap();
    assert!(!store.remove(digest, hour).unwrap(), "read just now");
    let store = ImageStore::open(dir.path(), 0).unwrap();
    assert!(store.remove(digest, hour).unwrap());
    assert_eq!(store.list().unwrap(), []);
    assert!(store.remove(digest, hour).unwrap(), "what is gone is gone");
}

#[test]
fn what_nobody_needs_goes_at_once_unless_it_is_used_again() {
    let (_dir, store) = store();
    let digest = put(&store, b"x");
    let hour = Duration::from_secs(3600);
    store.let_go(digest, 3);
    assert!(store.list().unwrap()[0].idle > hour);
    assert!(matches!(store.begin(digest, 1), Ok(Begun::Held(_))), "somebody imports it again");
    assert!(!store.remove(digest, hour).unwrap());
    store.let_go(digest, 3);
    assert!(store.remove(digest, hour).unwrap());
}

#[test]
fn what_was_uploaded_stays_until_an_assignment_that_must_know_of_it_does_not_want_it() {
    let (_dir, store) = store();
    let digest = put(&store, b"x");
    let (this, none) = (BTreeSet::from([digest]), BTreeSet::new());
    let goes = || store.remove(digest, Duration::from_secs(3600)).unwrap();
    store.uploaded(digest, 5);
    store.let_go(digest, 4);
    store.settle_uploads(4, &none, &none);
    assert!(!goes(), "of an assignment from before it");
    store.settle_uploads(5, &none, &this);
    assert!(!goes(), "it may become an image");
    store.settle_uploads(6, &this, &none);
    store.settle_uploads(7, &none, &none);
    assert!(!goes(), "it became one: that it is gone is said otherwise");
    store.uploaded(digest, 8);
    store.settle_uploads(9, &none, &none);
    assert!(goes());
}

#[test]
fn leftovers_are_swept_but_not_what_is_being_written() {
    let (dir, store) = store();
    let (_, digest) = blob(10);
    let (_, other) = blob(11);
    let incoming = [fetching(&store, digest, 10), writing(&store, digest, 10)];
    drop(fetching(&store, other, 11));
    // Left behind by a process that was killed.
    fs::write(dir.path().join(format!("images/{other}.99.partial")), b"x").unwrap();
    store.sweep(Duration::from_secs(3600)).unwrap();
    assert_eq!(partials(&dir), 3, "a fetch may go on within the hour");
    store.sweep(Duration::ZERO).unwrap();
    assert_eq!(partials(&dir), 2);
    drop(incoming);
}

#[test]
fn a_file_of_this_host_is_taken_in_whole() {
    let (dir, store) = store();
    let (bytes, digest) = blob(700_000);
    let file = dir.path().join("made-here");
    for _ in 0..2 {
        fs::write(&file, &bytes).unwrap();
        let held = store.adopt(&file).unwrap();
        assert_eq!((held.digest, held.size_bytes), (digest, 700_000));
        assert!(!file.exists(), "it was moved");
        assert_eq!(fs::read(store.verified(digest).unwrap()).unwrap(), bytes);
    }
    assert_eq!(store.list().unwrap().len(), 1);
    assert!(matches!(store.adopt(&file), Err(ImageError::Io { .. })), "there is none any more");
    let other = tempfile::Builder::new().tempdir_in("/dev/shm").unwrap();
    let file = other.path().join("made-elsewhere");
    fs::write(&file, b"on another file system, where there is one").unwrap();
    let held = store.adopt(&file).unwrap();
    assert!(!file.exists() && store.verified(held.digest).is_ok());
}

#[test]
fn the_reserve_is_kept_free() {
    let dir = tempfile::tempdir().unwrap();
    let store = ImageStore::open(dir.path(), u64::MAX).unwrap();
    let (_, digest) = blob(10);
    assert!(matches!(store.begin(digest, 10), Err(ImageError::NoRoom { .. })));
}

#[test]
fn a_scrub_finds_rot_that_left_the_files_times_unchanged() {
    let (_dir, store) = store();
    let digest = put(&store, b"sound");
    store.scrub(digest).unwrap();
    let path = store.blob(digest);
    fs::remove_file(&path).unwrap();
    fs::write(&path, b"round").unwrap();
    store.books().verified.insert(digest, Stamp::of(&fs::metadata(&path).unwrap()));
    assert!(store.verified(digest).is_ok());
    assert!(matches!(store.scrub(digest), Err(ImageError::Damaged { .. })));
    assert_eq!(store.list().unwrap(), []);
}

#[test]
fn an_upload_continues_at_any_byte_that_has_come_and_all_of_it_is_verified() {
    let (_dir, store) = store();
    let (bytes, digest) = blob(700_000);
    let at = |offset: usize| store.continue_upload(Digest([1; 32]), digest, 700_000, offset as u64, 1);
    for offset in [0, 1, 300_000, 699_999, 700_000] {
        at(0).unwrap().write(&bytes).unwrap();
        let mut rest = at(offset).unwrap();
        assert!(matches!(at(0), Err(ImageError::Busy(_))));
        bytes[offset..].chunks(9999).for_each(|chunk| rest.write(chunk).unwrap());
        assert!(fs::read(rest.finish().unwrap()).unwrap() == bytes);
    }
    assert!(matches!(at(700_000), Err(ImageError::Gap { kept: 0, .. })), "although the blob is here");
    at(0).unwrap().write(b"x").unwrap();
    let mut rest = at(1).unwrap();
    rest.write(&bytes[1..]).unwrap();
    assert!(matches!(rest.finish(), Err(ImageError::Damaged { .. })));
}

#[test]
fn a_new_process_reads_only_what_is_used_changed_or_due() {
    let (dir, store) = store();
    let [rotten, written, unknown] = [1, 2, 3].map(|len| put(&store, &blob(len).0));
    let hour = Duration::from_secs(3600);
    for (digest, at) in [(rotten, SystemTime::UNIX_EPOCH), (written, SystemTime::now() + hour)] {
        fs::remove_file(store.blob(digest)).unwrap();
        File::create(store.blob(digest)).unwrap().set_modified(at).unwrap();
    }
    fs::remove_file(dir.path().join(format!("images-hashed/{unknown}"))).unwrap();
    let store = ImageStore::open(dir.path(), 0).unwrap();
    assert_eq!([rotten, written, unknown].map(|it| store.check_if_changed(it).is_ok()), [true, false, true]);
    assert_eq!(
        (store.due_for_scrub(hour), store.due_for_scrub(Duration::ZERO)),
        (vec![unknown], vec![unknown, rotten])
    );
    assert!(store.verified(rotten).is_err() && store.scrub(unknown).is_ok());
    store.sweep(hour).unwrap();
    assert_eq!(
        (store.due_for_scrub(hour), fs::read_dir(dir.path().join("images-hashed")).unwrap().count()),
        (vec![], 1)
    );
}
