//! The points that are not in their rings yet. A point takes 80 bytes here, and dirties five pages there.
//!
//! ```text
//! DATA/series/journal, journal.old = for each point: subject (8) | time (8) | each metric (4) | check (4)        little endian
//! ```

use std::{
    collections::HashMap,
    fs::{self, File},
    io::{self, BufReader, Read},
    os::unix::fs::FileExt,
};

use model::{NodeId, VmId, telemetry::Subject};

use super::{METRICS, Period, Point, SeriesFiles};

const CURRENT: &str = "journal";
const FORMER: &str = "journal.old";
const BODY_BYTES: usize = 16 + 4 * METRICS;
const RECORD_BYTES: usize = BODY_BYTES + 4;
/// Marks the number of a node.
const NODE: u64 = 1 << 63;

impl SeriesFiles {
    /// Appends points to the journal.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn journal(&self, points: &[(Subject, Point)]) -> io::Result<()> {
        let mut bytes = Vec::with_capacity(points.len() * RECORD_BYTES);
        for (subject, point) in points {
            let number = match subject {
                Subject::Vm(id) => id.0,
                Subject::Node(id) => id.0 | NODE,
            };
            bytes.extend([number, point.at_millis].map(u64::to_le_bytes).as_flattened());
            bytes.extend(point.values.map(f32::to_le_bytes).as_flattened());
            let check = blake3::hash(&bytes[bytes.len() - BODY_BYTES..]);
            bytes.extend(&check.as_bytes()[..4]);
        }
        let file = self.create(&self.0.join(CURRENT))?;
        let length = file.metadata()?.len();
        file.write_all_at(&bytes, length - length % RECORD_BYTES as u64)
    }

    /// Begins a new journal. All that was appended before the last such call must be in the rings.
    pub fn rotate_journal(&self) {
        // Either may be missing.
        _ = fs::remove_file(self.0.join(FORMER));
        _ = fs::rename(self.0.join(CURRENT), self.0.join(FORMER));
    }

    /// Reads both journals, without what a crash has torn. Points that are so old that the hour's ring may have gone past them are
    /// left out, because [`Self::add_missing`] would count them again.
    pub fn journaled(&self) -> HashMap<Subject, Vec<Point>> {
        let (mut all, mut record) = (HashMap::<_, Vec<_>>::new(), [0; RECORD_BYTES]);
        let oldest = *Period::Hour.numbers(0, self.complete_until()).start();
        for mut file in [FORMER, CURRENT].into_iter().flat_map(|name| File::open(self.0.join(name))).map(BufReader::new)
        {
            while file.read_exact(&mut record).is_ok() {
                let (body, check) = record.split_at(BODY_BYTES);
                let [number, at_millis] = [0, 1].map(|at| u64::from_le_bytes(body.as_chunks().0[at]));
                if blake3::hash(body).as_bytes().starts_with(check) && Period::Hour.number(at_millis) >= oldest {
                    let subject =
                        if number < NODE { Subject::Vm(VmId(number)) } else { Subject::Node(NodeId(number - NODE)) };
                    let values = std::array::from_fn(|at| f32::from_le_bytes(body[16..].as_chunks().0[at]));
                    all.entry(subject).or_default().push(Point { at_millis, values });
                }
            }
        }
        all
    }

    /// Works like [`Self::add`], for those of the points whose step has no sample yet.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn add_missing(&self, subject: Subject, mut points: Vec<Point>) -> io::Result<()> {
        let last = points.last().map_or(0, |it| it.at_millis);
        let mut hour = self.read(subject, Period::Hour, Period::Hour.numbers(0, last))?;
        points.retain(|it| hour.slot(Period::Hour.number(it.at_millis)).is_some_and(|slot| slot.samples == 0));
        self.add(subject, &points)
    }
}
