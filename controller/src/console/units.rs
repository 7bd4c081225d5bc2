//! Reads and writes the numbers of forms as people do: `4GiB`, `2m`, `60 %`, `0.05`, `2027-01-01`.

use api::{moment::moment, quantity};

/// What a number of the API counts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Unit {
    Count,
    Bytes,
    Millis,
    /// Thousandths, which people write in percent.
    Permille,
    Percent,
    /// Thousandths, which people write as a decimal number.
    Weight,
    Money,
    Mbit,
    Moment,
    Lock,
}

impl Unit {
    /// Finds the unit by the end of the name of a field or a setting.
    pub fn of(name: &str) -> Self {
        match name.rsplit('.').next().unwrap_or(name) {
            "from_millis" | "until_millis" => Self::Moment,
            "lock_millis" => Self::Lock,
            "nano" | "nano_per_hour" => Self::Money,
            name => match name.rsplit(['_', '-']).next().unwrap_or(name) {
                "bytes" => Self::Bytes,
                "millis" => Self::Millis,
                "permille" => Self::Permille,
                "percent" => Self::Percent,
                "milli" if !name.contains('-') => Self::Weight,
                "mbit" => Self::Mbit,
                _ => Self::Count,
            },
        }
    }

    pub fn read(self, text: &str) -> Result<u64, String> {
        let whole = |number: &str| number.parse().map_err(|_| format!("'{text}' is not a whole number"));
        let share = text.trim_end_matches('%').trim_end();
        match self {
            _ if text == "unlimited" => Ok(u64::MAX),
            Self::Count => whole(text),
            Self::Bytes => quantity::size(text),
            Self::Millis => quantity::duration(text).map(quantity::millis),
            Self::Permille => (quantity::milli(share).ok().filter(|it| it.is_multiple_of(100)).map(|it| it / 100))
                .ok_or_else(|| format!("'{text}' is not a share: write one such as 60 % or 12.5 %")),
            Self::Percent => whole(share),
            Self::Weight => quantity::milli(text),
            Self::Money => quantity::nano(text),
            Self::Mbit => quantity::mbit(text).map_or_else(|| whole(text), |mbit| Ok(mbit.into())),
            Self::Moment => moment(text),
            Self::Lock => api::offsite::lock(text).map(quantity::millis),
        }
    }

    /// Works like `read`. On the command line a setting's bare number is milliseconds or thousandths, so here it needs its unit.
    pub fn read_setting(self, text: &str) -> Result<u64, String> {
        match self {
            Self::Millis | Self::Permille if text.parse::<f64>().is_ok_and(|number| number > 0.0) => {
                let example = if self == Self::Millis { format!("{text}s or {text}ms") } else { format!("{text} %") };
                Err(format!("'{text}' has no unit: write {example}"))
            }
            _ => self.read(text),
        }
    }

    /// Writes a value so that `read` gives it back.
    pub fn text(self, value: u64) -> String {
        match self {
            _ if value == u64::MAX => "unlimited".into(),
            Self::Bytes => Some(api::size_text(value))
                .into_iter()
                .chain([format!("{} MiB", value >> 20)])
                .find(|text| quantity::size(text) == Ok(value))
                .unwrap_or_else(|| format!("{value}B")),
            Self::Millis => quantity::exact_duration_text(value),
            Self::Permille => format!("{} %", quantity::milli_text(value.saturating_mul(100))),
            Self::Weight => quantity::milli_text(value),
            Self::Money => quantity::nano_text(value),
            Self::Count | Self::Percent | Self::Mbit | Self::Moment | Self::Lock => value.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_times_and_shares_are_typed_as_people_write_them() {
        for (name, text, value) in [
            ("policy.cpu_permille", "60", 600),
            ("policy.cpu_permille", "12.5 %", 125),
            ("cpu_percent", "60", 60),
            ("cpu_percent", "60%", 60),
            ("rate_in_mbit", "2.5G", 2500),
            ("rate_in_mbit", "100", 100),
            ("node-silence-millis", "2m", 120_000),
            ("history-bytes", "1 GB", 1 << 30),
        ] {
            assert_eq!(Unit::of(name).read(text), Ok(value), "{name}");
        }
        assert_eq!(Unit::Millis.read_setting("90"), Err("'90' has no unit: write 90s or 90ms".into()));
        assert_eq!(Unit::Permille.read_setting("0"), Ok(0));
    }

    #[test]
    fn what_a_form_shows_is_read_as_the_same_value() {
        for unit in [Unit::Count, Unit::Bytes, Unit::Millis, Unit::Permille, Unit::Weight, Unit::Money] {
            for value in [0, 1, 125, 90_000, 3 << 30, (3 << 30) + 1, u64::MAX] {
                assert_eq!(unit.read_setting(&unit.text(value)), Ok(value), "{unit:?}");
            }
        }
    }
}
