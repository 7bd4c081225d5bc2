//! Runs a shell script that tells a story on installed machines, in lines that begin with `== `.

use std::{
    io::{BufRead, BufReader},
    process::{Command, Stdio},
};

use anyhow::{Result, bail};
use testkit::cluster::binary;

use super::Seen;

const SKIPPED: i32 = 3;
const MAX_QUOTED_LINES: usize = 25;

pub(super) fn script(path: &str) -> Result<Command> {
    let mut script = Command::new(format!("{}/src/accept/{path}", env!("CARGO_MANIFEST_DIR")));
    script.env("TREFOIL_BIN", binary()?);
    Ok(script)
}

/// Returns the story's last line.
pub(super) fn run(script: &mut Command, tell: impl Fn(&str)) -> Result<Seen> {
    let (output, input) = std::io::pipe()?;
    let mut story = script.stdout(input.try_clone()?).stderr(input).spawn()?;
    // The command would keep the pipe open.
    script.stdout(Stdio::null()).stderr(Stdio::null());
    let lines = BufReader::new(output).lines().map_while(Result::ok);
    let said: Vec<String> = lines.inspect(|line| line.strip_prefix("== ").into_iter().for_each(&tell)).collect();
    let last = said.iter().rev().find_map(|line| line.strip_prefix("== ")).unwrap_or_default();
    match story.wait()?.code() {
        Some(0) => Ok(Seen::Reached(last.into())),
        Some(SKIPPED) => {
            // The reason follows the last step, and the output of earlier steps would hide it.
            let last_step = said.iter().rposition(|line| line.starts_with("== ")).unwrap_or_default();
            Ok(Seen::Skipped(said[last_step..].join("; ").trim_start_matches("== ").into()))
        }
        _ => bail!("{}", said[said.len().saturating_sub(MAX_QUOTED_LINES)..].join("\n")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skipped_story_gives_its_last_step_and_the_reason() {
        let script = "echo '== first'; echo noise; echo '== second'; echo 'no WireGuard' >&2; exit 3";
        let seen = run(Command::new("sh").args(["-c", script]), |_| {}).unwrap();
        assert!(matches!(seen, Seen::Skipped(why) if why == "second; no WireGuard"));
    }
}
