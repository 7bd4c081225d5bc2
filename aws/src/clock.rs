//! Times as AWS writes them.

use time::{Date, OffsetDateTime, Time};

/// Writes Unix milliseconds as `2026-01-31T12:00:00.000Z`.
pub(crate) fn text(millis: u64) -> String {
    let at = i64::try_from(millis / 1000).ok().and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds).ok());
    let at = at.unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let (year, month, day, (hour, minute, second)) = (at.year(), u8::from(at.month()), at.day(), at.to_hms());
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{:03}Z", millis % 1000)
}

/// Reads a signature's `20260131T120000Z` as Unix milliseconds.
pub(crate) fn of_signature(text: &str) -> Option<u64> {
    let (date, time) = text.strip_suffix('Z')?.split_once('T')?;
    if (date.len(), time.len()) != (8, 6) || !date.bytes().chain(time.bytes()).all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let two = |digits: &str, at: usize| digits[at..at + 2].parse::<u8>().ok();
    let date = Date::from_calendar_date(date[..4].parse().ok()?, two(date, 4)?.try_into().ok()?, two(date, 6)?).ok()?;
    let time = Time::from_hms(two(time, 0)?, two(time, 2)?, two(time, 4)?).ok()?;
    u64::try_from(date.with_time(time).assume_utc().unix_timestamp()).ok().map(|seconds| seconds * 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signatures_time_reads_back() {
        assert_eq!(of_signature("20150830T123600Z").map(|at| text(at + 7)).unwrap(), "2015-08-30T12:36:00.007Z");
        for wrong in ["", "20150231T123600Z", "20150830T123600", "2015083éT123600Z", "19690830T123600Z"] {
            assert_eq!(of_signature(wrong), None, "{wrong}");
        }
    }
}
