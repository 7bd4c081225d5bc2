//! Tests how a file is cut. `tests/tests/offsite_sharing.rs` uploads real backups to a real server.

use std::collections::BTreeSet;

use super::{Piece, cut::Cutter};

const CLUSTER: usize = 64 << 10;

fn noise(seed: u8, bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    blake3::Hasher::new().update(&[seed]).finalize_xof().fill(&mut noise);
    noise
}

fn pieces(file: &[u8]) -> BTreeSet<&[u8]> {
    let (mut cutter, mut all) = (Cutter::new(file.len() as u64), Vec::new());
    while let Some(range) = cutter.window() {
        all.extend(cutter.cut(&file[range.start as usize..range.end as usize]));
    }
    assert!(all.concat() == file && all.iter().all(|it| (1..=CLUSTER).contains(&it.len())));
    all.into_iter().collect()
}

fn member(name: &str, said_bytes: u64, data: &[u8]) -> Vec<u8> {
    let (lengths, size) = ([name.len() as u8, 0, 20, 0], said_bytes.to_le_bytes());
    [b"PK\x03\x04", &[0; 22][..], &lengths, name.as_bytes(), &[1, 0, 16, 0], &size, &size, data].concat()
}

#[test]
fn a_cluster_is_one_piece_in_each_disk_of_a_backup_compressed_or_not() {
    let clusters: Vec<_> = (0..80).map(|seed| noise(seed, CLUSTER)).collect();
    let frames: Vec<_> = (80..90).map(|seed| zstd::bulk::compress(&noise(seed, 9000), 3).unwrap()).collect();
    let mut packed = frames.concat();
    packed.resize(packed.len().next_multiple_of(CLUSTER), 0);
    let (first, second) = ([&clusters[70][..], &[7; 520]].concat(), [packed, clusters[71..].concat()].concat());
    let members = [("db.qcow2", &first), ("logs.qcow2", &second)].map(|(name, it)| member(name, it.len() as u64, it));
    let file = [clusters[..70].concat(), members.concat(), b"directory".into()].concat();
    let found = pieces(&file);
    assert!(clusters.iter().chain(&frames).all(|it| found.contains(&it[..])));
}

#[test]
fn bytes_that_only_look_like_an_archive_or_a_frame_are_cut_without_loss() {
    for said_bytes in [0, 1, 70_000, u64::MAX] {
        let file = [member("x", said_bytes, &noise(1, 200_000)), b"\x28\xb5\x2f\xfd".into()].concat();
        [0, 3, 29, 40, 51, file.len()].into_iter().for_each(|end| drop(pieces(&file[..end])));
    }
    pieces(&b"\x28\xb5\x2f\xfd".repeat(40_000));
}

#[test]
fn a_line_of_a_list_is_read_back_and_a_broken_one_is_refused() {
    let line = Piece { part: 3, offset: 1 << 23, length: 512, hash: 255 }.line();
    assert_eq!(line, "3 8388608 512 000000000000000000000000000000ff\n");
    assert_eq!(Piece::parse(line.trim_end()).unwrap().line(), line);
    assert!(["", "3 1 2", "3 -1 2 ff", "3 1 2 xx"].iter().all(|it| Piece::parse(it).is_none()));
}
