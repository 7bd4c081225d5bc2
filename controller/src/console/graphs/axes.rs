//! Chooses the marks of a graph's axes: round values, and round times in UTC.

use api::{
    moment::{moment_text, month_of},
    proto::{Series, Stats},
    stats::is_traffic,
};

const HOUR_MILLIS: u64 = 3_600_000;
const MONTHS: [&str; 12] = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

/// Returns the top of a scale that holds `highest`. It and its half are round in the unit that people read.
pub(super) fn top(series: &Series, highest: f64) -> f64 {
    let power_of_two = |least: f64| highest.max(least).log2().ceil().exp2();
    match series.unit.as_str() {
        "percent" => round(highest.max(10.0)).min(100.0),
        "bytes/s" if is_traffic(&series.metric) => round((highest * 8.0).max(1000.0)) / 8.0,
        "bytes" | "bytes/s" => {
            let whole = power_of_two(1024.0);
            if highest > 1024.0 && highest <= whole * 0.75 { whole * 0.75 } else { whole }
        }
        "seconds" => round((highest * 1000.0).max(1.0)) / 1000.0,
        _ => round(highest.max(2.0)),
    }
}

fn round(value: f64) -> f64 {
    let magnitude = 10_f64.powf(value.log10().floor());
    [1.0, 2.0, 4.0, 6.0, 8.0]
        .into_iter()
        .map(|first| first * magnitude)
        .find(|it| *it >= value)
        .unwrap_or(10.0 * magnitude)
}

/// Returns four or five times in the period with their labels, which fit on a phone.
pub(super) fn times(stats: &Stats) -> Vec<(u64, String)> {
    let every = |millis: u64| {
        (stats.from_millis.div_ceil(millis)..=stats.to_millis / millis).map(|number| number * millis).collect()
    };
    // A time is written as `2026-11-22 14:05:00`.
    let part = |millis, from: usize, to: usize| moment_text(millis).get(from..to).unwrap_or_default().to_owned();
    let month = |millis| part(millis, 5, 7).parse::<usize>().map_or(0, |month| month - 1);
    let marks: Vec<u64> = match stats.period.as_str() {
        "hour" => every(HOUR_MILLIS / 4),
        "day" => every(6 * HOUR_MILLIS),
        "month" => every(7 * 24 * HOUR_MILLIS),
        _ => {
            let firsts =
                std::iter::successors(Some(stats.from_millis), |millis| Some(month_of(*millis).1)).skip(1).take(12);
            firsts.filter(|millis| *millis <= stats.to_millis && month(*millis) % 3 == 0).collect()
        }
    };
    let label = |millis| match stats.period.as_str() {
        "hour" | "day" => part(millis, 11, 16),
        "month" => format!("{} {}", part(millis, 8, 10).trim_start_matches('0'), MONTHS[month(millis)]),
        _ if month(millis) == 0 => part(millis, 0, 4),
        _ => MONTHS[month(millis)].into(),
    };
    marks.into_iter().map(|millis| (millis, label(millis))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scales_end_at_round_values() {
        for (metric, unit, highest, expected) in [
            ("cpu", "percent", 3.0, "10 %"),
            ("cpu", "percent", 81.0, "100 %"),
            ("memory", "bytes", 90e6, "96 MiB"),
            ("disk-read", "bytes/s", 0.0, "1 KiB/s"),
            ("network-in", "bytes/s", 4.1e6, "40 Mbit/s"),
            ("disk-read-latency", "seconds", 0.013, "20 ms"),
            ("connections", "count", 0.0, "2"),
        ] {
            let series = Series { metric: metric.into(), unit: unit.into(), ..Series::default() };
            assert_eq!(series.text(Some(top(&series, highest))), expected);
        }
    }

    #[test]
    fn times_are_round() {
        let to_millis = api::moment::moment("2026-11-22T14:05:00Z").unwrap();
        for (period, hours, expected) in [
            ("hour", 1, "13:15 13:30 13:45 14:00"),
            ("day", 24, "18:00 00:00 06:00 12:00"),
            ("month", 31 * 24, "29 Oct 5 Nov 12 Nov 19 Nov"),
            ("year", 366 * 24, "2026 Apr Jul Oct"),
        ] {
            let stats = Stats {
                period: period.into(),
                from_millis: to_millis - hours * HOUR_MILLIS,
                to_millis,
                ..Stats::default()
            };
            assert_eq!(times(&stats).into_iter().map(|(_, label)| label).collect::<Vec<_>>().join(" "), expected);
        }
    }
}
