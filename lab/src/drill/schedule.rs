//! `trefoil drill schedule`: writes, lists and removes a systemd service and timer that run a drill on a schedule. The drill runs
//! on this machine, with a revocable token.
//!
//! The cloud runs none of these drills by itself; ADR 0025 says why.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result};
use api::{
    client::Client,
    error::{ApiError, ErrorCode},
};
use clap::{Args, ValueEnum};
use cli::{
    arguments::Global,
    config::{self, Config},
    output::{self, Format, Rows},
};
use serde::Serialize;

use super::{check, expect, kept, kind::Kind, live, options::How, stage::note};

pub const EXAMPLES: &str = "\
Examples:
  trefoil drill schedule backup-restore --calendar weekly --live --tenant acme --config /etc/trefoil/drill.toml
  trefoil drill schedule leader-kill --calendar daily --dir /var/lib/trefoil-lab --print
  trefoil drill schedule node-power --calendar 'Sun 03:00' --live --node rack2 --config /etc/trefoil/drill.toml
  trefoil drill schedule --list
  trefoil drill schedule backup-restore --remove";

#[derive(Args, Clone, Debug)]
pub struct ScheduleArgs {
    /// Drill to schedule; the new schedule replaces its old one
    #[arg(value_enum, required_unless_present = "list")]
    kind: Option<Kind>,
    /// Calendar expression of systemd, such as 'Mon *-*-* 03:00'; see systemd.time(7), 'Calendar Events'
    #[arg(long, value_name = "EXPRESSION", required_unless_present_any = ["list", "remove"])]
    calendar: Option<String>,
    #[command(flatten)]
    how: How,
    /// Directory for the result (JSON) and page of each run; the newest hundred of each drill stay
    #[arg(long, value_name = "DIRECTORY", default_value = "/var/lib/trefoil/drills")]
    keep: PathBuf,
    /// Directory for the units; outside the default directory they are only written, not started
    #[arg(long, value_name = "DIRECTORY", default_value = SYSTEM_UNITS)]
    units: PathBuf,
    /// Only show what would be written
    #[arg(long, conflicts_with_all = ["list", "remove"])]
    print: bool,
    /// List the schedules, and how the newest run of each ended
    #[arg(long, conflicts_with_all = ["kind", "calendar", "remove"], conflicts_with_all = OF_A_RUN)]
    list: bool,
    /// Stop the timer and remove both units; results are kept
    #[arg(long, conflicts_with = "calendar", conflicts_with_all = OF_A_RUN)]
    remove: bool,
}

/// The options that only a new schedule takes.
const OF_A_RUN: [&str; 5] = ["live", "times", "image", "hold", "max_outage"];
const SYSTEM_UNITS: &str = "/etc/systemd/system";
/// Path that exists only if systemd manages this machine.
const SYSTEMD_RUNS: &str = "/run/systemd/system";

/// A schedule, as written or found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Schedule {
    drill: Kind,
    calendar: String,
    command: String,
    service: PathBuf,
    timer: PathBuf,
    /// Time and verdict of the newest result that is kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    newest: Option<(String, String)>,
}

/// Installs, lists or removes the systemd timers that run drills.
///
/// # Errors
/// When the calendar is none, the drill may not run there, or the units cannot be written.
pub async fn schedule(args: ScheduleArgs, global: &Global, format: Format) -> Result<()> {
    if args.list {
        let all = list(&args)?;
        return Ok(output::print(format, &all, || table(&all))?);
    }
    let kind = args.kind.context("clap asks for it")?;
    if args.remove {
        let (service, timer) = paths(&args.units, kind);
        if !timer.exists() {
            return Err(ErrorCode::NotFound
                .error(format!("{} is not scheduled in {}", kind.name(), args.units.display()))
                .into());
        }
        systemd(&args.units, &["disable", "--now", &name(kind, "timer")])?;
        if let Some(global) =
            value(&service, "# Access: ").map(|file| Global { config: Some(file.into()), ..global.clone() })
        {
            expect::record(kind, None, "", &global).await;
        }
        for path in [&timer, &service] {
            gone(fs::remove_file(path)).with_context(|| format!("cannot remove {}", path.display()))?;
        }
        systemd(&args.units, &["daemon-reload"])?;
        let told = serde_json::json!({ "drill": kind, "removed": [timer, service] });
        return Ok(output::print(format, &told, || format!("{} is not scheduled any more", kind.name()))?);
    }
    let calendar = args.calendar.clone().context("clap asks for it")?;
    valid(&calendar)?;
    args.how.must_suit(kind, global)?;
    let access = [
        ("--endpoint", !global.endpoints.is_empty()),
        ("--ca", global.ca.is_some()),
        ("--token", global.token.is_some()),
    ];
    if let Some((option, _)) = access.into_iter().find(|(_, is_given)| *is_given) {
        return Err(ApiError::invalid(format!(
            "a schedule takes its access from the file of --config, not from {option}"
        ))
        .into());
    }
    check::place(kind, args.how.live)?;
    let command = command(kind, &args, global)?;
    let (service, timer) = paths(&args.units, kind);
    // `--remove` finds the cloud by this line.
    let access = args
        .how
        .live
        .then(|| anyhow::Ok(format!("# Access: {}\n", std::path::absolute(config::file(global)?.1)?.display())));
    let access = access.transpose()?.unwrap_or_default();
    let units = [(&service, access + &service_unit(kind, &command)), (&timer, timer_unit(kind, &calendar))];
    let schedule =
        Schedule { drill: kind, calendar, command, service: service.clone(), timer: timer.clone(), newest: None };
    if args.print {
        let text =
            || units.iter().map(|(path, text)| format!("# {}\n{text}", path.display())).collect::<Vec<_>>().join("\n");
        return Ok(output::print(format, &schedule, text)?);
    }
    // A mistake is best told while a person is there.
    if args.how.live
        && let Err(error) = check_permission(kind, &args.how, global).await
    {
        note(&format!("warning: a run would be refused now: {error:#}"));
    }
    // A running timer counts from its last run, so another calendar could be due at once. This fails if it is not loaded.
    let _ = systemd(&args.units, &["stop", &name(kind, "timer")]);
    for (path, text) in &units {
        fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))?;
    }
    systemd(&args.units, &["daemon-reload"])?;
    if args.how.live {
        expect::record(kind, Some(&schedule.calendar), "", global).await;
    }
    let started = systemd(&args.units, &["enable", "--now", &name(kind, "timer")])?;
    Ok(output::print(format, &schedule, || {
        let next = if started { "is started" } else { "is written; start it with systemctl enable --now" };
        format!(
            "{} {next}\n`systemctl list-timers` says when, `trefoil drill schedule --list` how it ended",
            timer.display()
        )
    })?)
}

/// Asks a live cloud whether it would take the drill now. Changes nothing.
async fn check_permission(kind: Kind, how: &How, global: &Global) -> Result<()> {
    let config = Config::load(global)?;
    let client = Client::new(&config.endpoints, &config.ca_pem, &config.token)?.with_deadline(global.timeout);
    if !how.is_live_fault(kind) {
        check::allowed(kind, &client, &config.tenant).await?;
    } else if let Some(why) = live::dry_run(&client, kind, how).await?.warnings.pop() {
        return Err(check::refused(why).into());
    }
    Ok(())
}

fn list(args: &ScheduleArgs) -> Result<Vec<Schedule>> {
    let mut found = Vec::new();
    for kind in Kind::value_variants() {
        let (service, timer) = paths(&args.units, *kind);
        let (Some(calendar), Some(command)) = (value(&timer, "OnCalendar="), value(&service, "ExecStart=")) else {
            continue;
        };
        let newest = kept::newest(&args.keep, *kind);
        found.push(Schedule { drill: *kind, calendar, command, service, timer, newest });
    }
    Ok(found)
}

fn table(all: &[Schedule]) -> String {
    let row = |one: &Schedule| {
        let (when, verdict) = one.newest.clone().unwrap_or_else(|| ("-".into(), "never ran".into()));
        vec![one.drill.name(), one.calendar.clone(), when, verdict, one.command.clone()]
    };
    Rows::new(&["DRILL", "CALENDAR", "NEWEST", "VERDICT", "COMMAND"], all.iter().map(row)).render(None)
}

/// Reads a value from an existing unit.
fn value(path: &Path, key: &str) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    text.lines().find_map(|line| line.strip_prefix(key)).map(str::to_owned)
}

fn name(kind: Kind, ending: &str) -> String {
    format!("trefoil-drill-{}.{ending}", kind.name())
}

fn paths(units: &Path, kind: Kind) -> (PathBuf, PathBuf) {
    (units.join(name(kind, "service")), units.join(name(kind, "timer")))
}

/// Validates the calendar expression with systemd, if that is installed. Always refuses text that would add a line to the unit.
fn valid(calendar: &str) -> Result<(), ApiError> {
    let refused =
        |why: &str| ApiError::invalid(format!("'{}' is no calendar expression: {why}", calendar.escape_default()));
    if calendar.trim().is_empty() || calendar.chars().any(char::is_control) {
        return Err(refused("it is empty or has more than one line"));
    }
    let asked = Command::new("systemd-analyze").args(["calendar", "--", calendar]).stdin(Stdio::null()).output();
    match asked {
        Ok(output) if !output.status.success() => {
            let said = String::from_utf8_lossy(&output.stderr);
            Err(refused(said.lines().next().unwrap_or("systemd refuses it")))
        }
        // If systemd is not installed here, the units are for another machine, whose systemd will check them.
        _ => Ok(()),
    }
}

/// Returns the command line of the service, quoted for systemd. It names files and no secrets: others can read units.
fn command(kind: Kind, args: &ScheduleArgs, global: &Global) -> Result<String> {
    let absolute = |path: &Path| Ok::<_, anyhow::Error>(std::path::absolute(path)?.display().to_string());
    let program = std::env::current_exe()?.display().to_string();
    let how = &args.how;
    let mut words = vec![program, "drill".into(), "run".into(), kind.name()];
    if how.live {
        let (file, path) = config::file(global)?;
        if file.token.is_none() || file.ca.is_none() || file.endpoints.is_empty() {
            let why = format!(
                "a schedule takes its access from a file, and {} has not all of endpoints, ca and token",
                path.display()
            );
            return Err(ApiError::invalid(why).into());
        }
        words.extend(["--live".into(), "--config".into(), absolute(&path)?]);
        words.extend(args.calendar.iter().flat_map(|it| ["--calendar".into(), it.clone()]));
        let tenant = Config::load(global)?.tenant;
        if !tenant.is_empty() && !how.is_live_fault(kind) {
            words.extend(["--tenant".into(), tenant]);
        }
    } else {
        words.extend(["--dir".into(), absolute(&how.placement.dir)?]);
    }
    words.extend(["--times".into(), how.times.to_string(), "--hold".into(), format!("{}ms", how.hold.as_millis())]);
    words.extend(how.node.iter().flat_map(|node| ["--node".into(), node.clone()]));
    words.extend(how.accept_data_loss.then(|| "--accept-data-loss".into()));
    words.extend(how.max_outage.iter().flat_map(|it| ["--max-outage".into(), format!("{}ms", it.as_millis())]));
    if let Some(image) = &how.image {
        words.extend(["--image".into(), absolute(image)?, "--recovery".into(), how.recovery.name().into()]);
    }
    if let Some(machines) = how.machines {
        words.extend(["--machines".into(), machines.to_string()]);
    }
    words.extend(["--keep".into(), absolute(&args.keep)?]);
    Ok(words.iter().map(|word| quoted(word)).collect::<Vec<_>>().join(" "))
}

/// Quotes a word as in systemd.service(5), 'Command Lines'. Doubles `%` and `$`, and puts a word with special characters in quotes.
fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=@,+".contains(c);
    let text = word.replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%").replace('$', "$$");
    if !word.is_empty() && word.chars().all(plain) { text } else { format!("\"{text}\"") }
}

fn service_unit(kind: Kind, command: &str) -> String {
    let name = kind.name();
    format!(
        "# `trefoil drill schedule {name} --remove` takes it away.\n\
         [Unit]\nDescription=Trefoil drill {name}\nWants=network-online.target\nAfter=network-online.target\n\n\
         [Service]\nType=oneshot\nExecStart={command}\n"
    )
}

/// Returns the timer unit. A missed run is skipped, because nobody wants a drill right after a machine has booted.
fn timer_unit(kind: Kind, calendar: &str) -> String {
    let name = kind.name();
    format!(
        "# `trefoil drill schedule {name} --remove` takes it away.\n\
         [Unit]\nDescription=Trefoil drill {name} by the calendar\n\n\
         [Timer]\nOnCalendar={calendar}\n\n\
         [Install]\nWantedBy=timers.target\n"
    )
}

/// Calls systemctl. Returns false when the units are not in the system's directory, or systemd does not run this machine.
fn systemd(units: &Path, words: &[&str]) -> Result<bool> {
    if units != Path::new(SYSTEM_UNITS) || !Path::new(SYSTEMD_RUNS).exists() {
        return Ok(false);
    }
    let output = Command::new("systemctl").args(words).stdin(Stdio::null()).output().context("cannot run systemctl")?;
    if output.status.success() {
        return Ok(true);
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(ErrorCode::Failed.error(format!("systemctl {}: {}", words.join(" "), said.trim())).into())
}

fn gone(removed: io::Result<()>) -> io::Result<()> {
    removed.or_else(|e| if e.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(e) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_is_quoted_so_that_systemd_reads_it_back() {
        assert_eq!(quoted("/usr/bin/trefoil"), "/usr/bin/trefoil");
        assert_eq!(quoted("100%"), "\"100%%\"");
        assert_eq!(quoted("a $HOME \"b\" \\"), "\"a $$HOME \\\"b\\\" \\\\\"");
        assert_eq!(quoted(""), "\"\"");
    }

    #[test]
    fn a_calendar_cannot_become_another_line_of_the_unit() {
        for bad in ["", " ", "daily\nExecStart=/bin/sh"] {
            assert_eq!(valid(bad).unwrap_err().code, "invalid-argument", "{bad:?}");
        }
        valid("Mon *-*-* 03:00").unwrap();
    }

    #[test]
    fn what_is_written_is_read_back() {
        let folder = tempfile::tempdir().unwrap();
        let (service, timer) = paths(folder.path(), Kind::LeaderKill);
        fs::write(&service, service_unit(Kind::LeaderKill, "/usr/bin/trefoil drill run leader-kill")).unwrap();
        fs::write(&timer, timer_unit(Kind::LeaderKill, "Mon *-*-* 03:00")).unwrap();
        assert_eq!(value(&service, "ExecStart=").unwrap(), "/usr/bin/trefoil drill run leader-kill");
        assert_eq!(value(&timer, "OnCalendar=").unwrap(), "Mon *-*-* 03:00");
        assert_eq!(value(&folder.path().join("other"), "OnCalendar="), None);
    }
}
