//! The series of machines and hosts on a controller's disk: a file of fixed size for each (ADR 0097).
//!
//! ```text
//! DATA/series/vm-17 = hour: 360 slots of 10 s | day: 288 of 5 min | month: 372 of 2 h | year: 366 of a day
//! slot              = number (4) | samples (2) | for each metric: sum (4) | peak (4) | count (2)        little endian
//! ```
//!
//! A slot's number is its time divided by its length, and its place is that number modulo the slots of its ring. So nothing is
//! ever cleared: a slot with another number than expected is empty. The files are not synced, because other controllers have the
//! same samples.

use std::{
    fs::{self, File},
    io,
    ops::RangeInclusive,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use model::telemetry::{Metric, SAMPLE_MILLIS, Subject, Values};

mod journal;

const METRICS: usize = Metric::ALL.len();
const CELL_BYTES: usize = 10;
const HEAD_BYTES: usize = 6;
const SLOT_BYTES: usize = HEAD_BYTES + METRICS * CELL_BYTES;
// Another metric moves every slot, so it needs files in another folder.
const _: () = assert!(SLOT_BYTES == 156);

/// The time that a ring covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Period {
    Hour,
    Day,
    Month,
    Year,
}

impl Period {
    pub const ALL: [Self; 4] = [Self::Hour, Self::Day, Self::Month, Self::Year];

    pub fn word(self) -> &'static str {
        ["hour", "day", "month", "year"][self as usize]
    }

    pub fn named(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|period| period.word().eq_ignore_ascii_case(word))
    }

    /// Returns the length of a slot.
    pub fn step_millis(self) -> u64 {
        [SAMPLE_MILLIS, 300_000, 7_200_000, 86_400_000][self as usize]
    }

    /// Returns the samples that a slot has when none is missing.
    pub fn samples_in_slot(self) -> u64 {
        self.step_millis() / SAMPLE_MILLIS
    }

    /// Returns the numbers of the slots that the ring has at `now_millis`, from the one that holds `since_millis` on.
    pub fn numbers(self, since_millis: u64, now_millis: u64) -> RangeInclusive<u32> {
        let last = self.number(now_millis);
        self.number(since_millis).max(last.saturating_sub(self.slots() - 1))..=last
    }

    fn number(self, millis: u64) -> u32 {
        u32::try_from(millis / self.step_millis()).unwrap_or(u32::MAX)
    }

    fn slots(self) -> u32 {
        [360, 288, 372, 366][self as usize]
    }

    fn offset(self, number: u32) -> u64 {
        let before: u32 = Self::ALL[..self as usize].iter().map(|period| period.slots()).sum();
        u64::from(before + number % self.slots()) * SLOT_BYTES as u64
    }
}

/// A sample with its time, as it waits to be written. A metric that was not measured is NaN.
#[derive(Clone, Copy, Debug)]
pub struct Point {
    pub at_millis: u64,
    values: [f32; METRICS],
}

impl Point {
    pub fn new(at_millis: u64, values: &Values) -> Self {
        Self { at_millis, values: Metric::ALL.map(|metric| values.get(metric).map_or(f32::NAN, |value| value as f32)) }
    }
}

/// The samples of one step of a period, added up.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Slot {
    pub number: u32,
    pub samples: u16,
    cells: [Cell; METRICS],
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Cell {
    sum: f32,
    peak: f32,
    count: u16,
}

impl Slot {
    /// Returns the mean and the highest of the samples that measured the metric; `None` if none did.
    pub fn mean_and_peak(&self, metric: Metric) -> Option<(f64, f64)> {
        let Cell { sum, peak, count } = self.cells[metric as usize];
        let (mean, peak) = (f64::from(sum) / f64::from(count), f64::from(peak));
        // A crash may leave any bytes in a slot. Rounding may lift a mean above its peak.
        (mean.is_finite() && peak.is_finite() && mean >= 0.0).then_some((mean.min(peak), peak))
    }

    /// Writes slots as the files have them.
    pub fn encode(slots: &[Self]) -> Vec<u8> {
        let mut bytes = vec![0; slots.len() * SLOT_BYTES];
        for (slot, into) in slots.iter().zip(bytes.as_chunks_mut::<SLOT_BYTES>().0) {
            let ([a, b, c, d], [e, f]) = (slot.number.to_le_bytes(), slot.samples.to_le_bytes());
            into[..HEAD_BYTES].copy_from_slice(&[a, b, c, d, e, f]);
            for (cell, into) in slot.cells.iter().zip(into[HEAD_BYTES..].as_chunks_mut().0) {
                let ([a, b, c, d], [e, f, g, h]) = (cell.sum.to_le_bytes(), cell.peak.to_le_bytes());
                let [i, j] = cell.count.to_le_bytes();
                *into = [a, b, c, d, e, f, g, h, i, j];
            }
        }
        bytes
    }

    /// Reads the whole slots in any bytes.
    pub fn decode(bytes: &[u8]) -> Vec<Self> {
        let slot = |bytes: &[u8; SLOT_BYTES]| {
            let [a, b, c, d, e, f, ref rest @ ..] = *bytes;
            let mut slot = Self {
                number: u32::from_le_bytes([a, b, c, d]),
                samples: u16::from_le_bytes([e, f]),
                ..Self::default()
            };
            for (cell, &[a, b, c, d, e, f, g, h, i, j]) in slot.cells.iter_mut().zip(rest.as_chunks().0) {
                let (sum, peak) = (f32::from_le_bytes([a, b, c, d]), f32::from_le_bytes([e, f, g, h]));
                *cell = Cell { sum, peak, count: u16::from_le_bytes([i, j]) };
            }
            slot
        };
        bytes.as_chunks().0.iter().map(slot).collect()
    }
}

/// Consecutive slots of one ring, the empty ones too.
#[derive(Clone, Debug, PartialEq)]
pub struct Slots {
    period: Period,
    pub slots: Vec<Slot>,
}

impl Slots {
    pub fn empty(period: Period, numbers: RangeInclusive<u32>) -> Self {
        Self { period, slots: numbers.map(|number| Slot { number, ..Slot::default() }).collect() }
    }

    /// Adds the points that fall into these slots.
    pub fn add(&mut self, points: &[Point]) {
        for point in points {
            let Some(slot) = self.slot(self.period.number(point.at_millis)) else { continue };
            slot.samples = slot.samples.saturating_add(1);
            for (cell, value) in slot.cells.iter_mut().zip(&point.values) {
                if !value.is_nan() {
                    *cell = Cell {
                        sum: cell.sum + value,
                        peak: cell.peak.max(*value),
                        count: cell.count.saturating_add(1),
                    };
                }
            }
        }
    }

    /// Takes those of another controller's slots that have more samples. Returns whether there was one.
    pub fn fill(&mut self, others: &[Slot]) -> bool {
        let mut is_filled = false;
        for other in others {
            if let Some(slot) = self.slot(other.number).filter(|slot| slot.samples < other.samples) {
                (*slot, is_filled) = (*other, true);
            }
        }
        is_filled
    }

    fn slot(&mut self, number: u32) -> Option<&mut Slot> {
        let first = self.slots.first()?.number;
        self.slots.get_mut(number.checked_sub(first)? as usize)
    }

    /// Returns the one or two places of the slots in the file, as offset and count: the ring may wrap around between them.
    fn places(&self) -> impl Iterator<Item = (u64, usize)> + use<> {
        let (period, first) = (self.period, self.slots.first().map_or(0, |slot| slot.number));
        let to_end = self.slots.len().min((period.slots() - first % period.slots()) as usize);
        [(period.offset(first), to_end), (period.offset(0), self.slots.len() - to_end)]
            .into_iter()
            .filter(|it| it.1 > 0)
    }

    fn read(file: &File, period: Period, numbers: RangeInclusive<u32>) -> io::Result<Self> {
        let mut slots = Self::empty(period, numbers);
        for (offset, count) in slots.places() {
            let mut bytes = vec![0; count * SLOT_BYTES];
            // A file ends with the last slot that was written.
            let length = file.read_at(&mut bytes, offset)?;
            slots.fill(&Slot::decode(&bytes[..length]));
        }
        Ok(slots)
    }

    fn write(&self, file: &File) -> io::Result<()> {
        let mut rest = &self.slots[..];
        for (offset, count) in self.places() {
            file.write_all_at(&Slot::encode(&rest[..count]), offset)?;
            rest = &rest[count..];
        }
        Ok(())
    }
}

/// The folder with the files. Callers keep two calls about one subject apart.
#[derive(Clone, Debug)]
pub struct SeriesFiles(PathBuf);

impl SeriesFiles {
    /// Names the folder in a controller's data directory. The first write creates it.
    pub fn of(data: &Path) -> Self {
        Self(data.join("series"))
    }

    pub fn path(&self, subject: Subject) -> PathBuf {
        self.0.join(subject.to_string())
    }

    /// Adds points, oldest first, to all four rings.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn add(&self, subject: Subject, points: &[Point]) -> io::Result<()> {
        let (Some(first), Some(last)) = (points.first(), points.last()) else { return Ok(()) };
        let file = self.open(subject)?;
        Period::ALL.into_iter().try_for_each(|period| {
            let mut slots = Slots::read(&file, period, period.numbers(first.at_millis, last.at_millis))?;
            slots.add(points);
            slots.write(&file)
        })
    }

    /// Reads slots that [`Period::numbers`] has named.
    ///
    /// # Errors
    /// Those of the disk. A subject without a file has empty slots.
    pub fn read(&self, subject: Subject, period: Period, numbers: RangeInclusive<u32>) -> io::Result<Slots> {
        match File::open(self.path(subject)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Slots::empty(period, numbers)),
            file => Slots::read(&file?, period, numbers),
        }
    }

    /// Replaces slots that were read before.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn write(&self, subject: Subject, slots: &Slots) -> io::Result<()> {
        slots.write(&self.open(subject)?)
    }

    /// Lists the subjects that have a file.
    pub fn subjects(&self) -> Vec<Subject> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
    }

    /// Deletes the subject's file.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn remove(&self, subject: Subject) -> io::Result<()> {
        fs::remove_file(self.path(subject))
    }

    /// Returns the time up to which this controller has noted that its files are complete; 0 if it never has.
    pub fn complete_until(&self) -> u64 {
        let bytes = fs::read(self.0.join(COMPLETE)).ok().and_then(|bytes| bytes.try_into().ok());
        bytes.map_or(0, u64::from_le_bytes)
    }

    /// Notes the time for [`Self::complete_until`].
    ///
    /// # Errors
    /// Those of the disk.
    pub fn note_complete(&self, until_millis: u64) -> io::Result<()> {
        self.create(&self.0.join(COMPLETE))?.write_all_at(&until_millis.to_le_bytes(), 0)
    }

    fn open(&self, subject: Subject) -> io::Result<File> {
        self.create(&self.path(subject))
    }

    fn create(&self, path: &Path) -> io::Result<File> {
        let open = || File::options().read(true).write(true).create(true).truncate(false).open(path);
        match open() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => fs::create_dir_all(&self.0).and_then(|()| open()),
            other => other,
        }
    }
}

const COMPLETE: &str = "complete-until";

#[cfg(test)]
mod tests {
    use model::VmId;

    use super::*;

    const WEB: Subject = Subject::Vm(VmId(7));
    const DAY: u64 = 86_400_000;
    /// A midnight.
    const BEGUN: u64 = 20_000 * DAY;

    fn point(at_millis: u64, cpu: u64) -> Point {
        Point::new(at_millis, &Values::from_fn(|metric| (metric == Metric::Cpu).then_some(cpu)))
    }

    fn cpu(files: &SeriesFiles, period: Period, now: u64) -> Vec<(f64, f64)> {
        let slots = files.read(WEB, period, period.numbers(0, now)).unwrap().slots;
        assert!(slots.iter().all(|slot| slot.mean_and_peak(Metric::Memory).is_none()), "what is missing is not 0");
        slots.iter().filter_map(|slot| slot.mean_and_peak(Metric::Cpu)).collect()
    }

    #[test]
    fn each_period_has_the_mean_and_the_peak_and_forgets_what_is_older() {
        let folder = tempfile::tempdir().unwrap();
        let files = SeriesFiles::of(folder.path());
        assert_eq!(cpu(&files, Period::Hour, BEGUN), []);
        files.add(WEB, &[point(BEGUN - SAMPLE_MILLIS, 50), point(BEGUN, 100)]).unwrap();
        files.add(WEB, &[point(BEGUN + SAMPLE_MILLIS, 300)]).unwrap();
        assert_eq!(cpu(&files, Period::Hour, BEGUN + 60_000), [(50.0, 50.0), (100.0, 100.0), (300.0, 300.0)]);
        for period in [Period::Day, Period::Month, Period::Year] {
            assert_eq!(cpu(&files, period, BEGUN + 60_000), [(50.0, 50.0), (200.0, 300.0)]);
        }
        files.add(WEB, &[point(BEGUN + DAY, 7)]).unwrap();
        assert_eq!([Period::Hour, Period::Day].map(|period| cpu(&files, period, BEGUN + DAY)), [[(7.0, 7.0)]; 2]);
        assert_eq!(files.subjects(), [WEB]);
    }

    #[test]
    fn a_file_stops_growing() {
        let folder = tempfile::tempdir().unwrap();
        let files = SeriesFiles::of(folder.path());
        (0..800).for_each(|day| files.add(WEB, &[point(BEGUN + day * DAY, day)]).unwrap());
        assert_eq!(fs::metadata(files.path(WEB)).unwrap().len(), 216_216);
        let year = cpu(&files, Period::Year, BEGUN + 799 * DAY);
        assert_eq!((year.len(), year[0].0, year[365].0), (366, 434.0, 799.0));
    }

    #[test]
    fn the_slot_with_more_samples_wins_and_any_bytes_can_be_read() {
        let with = |points: &[Point]| {
            let mut slots = Slots::empty(Period::Day, Period::Day.numbers(BEGUN, BEGUN));
            slots.add(points);
            slots
        };
        let (mut own, mut other) = (with(&[point(BEGUN, 10)]), with(&[point(BEGUN, 10), point(BEGUN + 1, 30)]));
        assert!(!other.fill(&own.slots));
        assert!(own.fill(&Slot::decode(&Slot::encode(&other.slots))) && own == other);
        let damaged = Slot::decode(&[0xff; SLOT_BYTES + 9]);
        assert!(!own.fill(&damaged) && damaged[0].mean_and_peak(Metric::Cpu).is_none());
    }
}
