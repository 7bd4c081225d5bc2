//! Finds a time zone in the controller's tz database. Its present rule enters the log with a schedule, so that `apply` reads no file.

use std::{fs, path::Path};

use api::error::ApiError;
use model::TimeZone;

use crate::service::resolve;

const DATABASE: &str = "/usr/share/zoneinfo";

/// Finds a zone by its name in any case, or by its city alone. An empty name is UTC.
pub(in crate::service) fn named(typed: &str) -> Result<TimeZone, ApiError> {
    find(Path::new(DATABASE), typed).map_err(|why| ApiError::invalid(why).about("zone"))
}

fn find(database: &Path, typed: &str) -> Result<TimeZone, String> {
    let wanted = typed.trim().replace(' ', "_").to_ascii_lowercase();
    if ["", "utc", "etc/utc", "z"].contains(&&*wanted) {
        return Ok(TimeZone::utc());
    }
    let names = names(database)
        .ok_or(format!("zone is '{typed}', but the controller knows only UTC: it lacks the package tzdata"))?;
    // `Etc/GMT+2` is two hours behind UTC, so only its whole name means it.
    let is_offset = wanted.contains(|letter: char| letter.is_ascii_digit());
    let in_city = |name: &&String| !is_offset && name.to_ascii_lowercase().ends_with(&format!("/{wanted}"));
    let name = names.iter().find(|name| name.eq_ignore_ascii_case(&wanted)).or_else(|| names.iter().find(in_city));
    let Some(name) = name else {
        // A name that only looks like an offset or an abbreviation may be hours away from it.
        if is_offset || wanted.len() <= 4 {
            return Err(format!(
                "zone is '{typed}', but must be UTC or a place, as AREA/CITY: not an offset or an abbreviation"
            ));
        }
        let like = resolve::closest(typed.trim(), names).into_iter().next().unwrap_or_default();
        return Err(format!("zone is '{typed}', but must be a name of the tz database, such as {like}"));
    };
    // A file of version 2 or later ends with its rule between two line feeds (RFC 8536, section 3.3).
    let bytes = fs::read(database.join(name)).map_err(|error| format!("zone {name} cannot be read: {error}"))?;
    let rule = bytes.rsplit(|byte| *byte == b'\n').nth(1).and_then(|rule| str::from_utf8(rule).ok());
    TimeZone::new(name, rule.unwrap_or_default())
}

/// Lists the zones, then their other names. Only these are opened, so no user's text becomes a path.
fn names(database: &Path) -> Option<Vec<String>> {
    let text = String::from_utf8(fs::read(database.join("tzdata.zi")).ok()?).ok()?;
    let name = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        ["Z", name, ..] | ["L", _, name] => Some(name.to_owned()),
        _ => None,
    };
    Some(text.lines().filter_map(name).filter(|name| database.join(name).exists()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zone_is_found_as_people_type_it() {
        for (typed, name) in [(" europe/berlin", "Europe/Berlin"), ("New York", "America/New_York"), ("", "UTC")] {
            assert_eq!(named(typed).unwrap().name, name);
        }
        assert!(named("Europe/Berlim").unwrap_err().message.ends_with("such as Europe/Berlin"));
        for typed in ["GMT+2", "gmt-2", "UTC+2", "+02:00", "IST", "CEST"] {
            assert!(named(typed).unwrap_err().message.ends_with("not an offset or an abbreviation"), "{typed}");
        }
        assert_eq!(named("Etc/GMT+2").unwrap().name, "Etc/GMT+2");
        assert_eq!(named("../../../etc/passwd").unwrap_err().field, "zone");
        assert!(find(Path::new("/nowhere"), "Europe/Berlin").unwrap_err().contains("tzdata"));
    }

    #[test]
    fn the_rule_of_every_zone_is_understood() {
        let names = names(Path::new(DATABASE)).unwrap();
        for name in &names {
            let bytes = fs::read(Path::new(DATABASE).join(name)).unwrap();
            let rule = str::from_utf8(bytes.rsplit(|byte| *byte == b'\n').nth(1).unwrap()).unwrap();
            assert_eq!(TimeZone::new(name, rule).err(), None, "{name}: {rule}");
        }
        assert!(names.len() > 300);
    }
}
