//! Reads the manifest of an export (DMTF DSP0243): a digest for each of its files.

use ring::digest::{Algorithm, SHA1_FOR_LEGACY_USE_ONLY, SHA256, SHA384, SHA512};

use super::vendor::fields_of;

static ALGORITHMS: [(&str, &Algorithm); 4] =
    [("SHA1", &SHA1_FOR_LEGACY_USE_ONLY), ("SHA256", &SHA256), ("SHA384", &SHA384), ("SHA512", &SHA512)];

pub struct Entry<'a> {
    pub file: &'a str,
    pub algorithm: &'static Algorithm,
    pub hex: &'a str,
}

/// Returns each line's entry, or the number of a line that is not understood.
pub fn read(text: &str) -> impl Iterator<Item = Result<Entry<'_>, usize>> {
    let lines = text.lines().map(str::trim).zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    lines.map(|(line, number)| entry(line).ok_or(number))
}

fn entry(line: &str) -> Option<Entry<'_>> {
    let (kind, file, hex) = fields_of(line)?;
    let (_, algorithm) = ALGORITHMS.iter().find(|(name, algorithm)| match &kind {
        Some(kind) => kind == name,
        None => hex.len() == 2 * algorithm.output_len() && hex.bytes().all(|it| it.is_ascii_hexdigit()),
    })?;
    Some(Entry { file, algorithm, hex })
}
