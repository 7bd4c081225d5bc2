//! Reads the serial console of a guest of the small image, and runs commands in the shell there.

use std::time::Duration;

use api::{
    error::ApiError,
    proto::{ConsoleInput, ConsoleLogRequest, Vm},
};
use tokio::time::{Instant, sleep};

use crate::context::{Context, read, step};

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A command that shows no sign of running for this long is typed again. A shell that is just starting drops its input.
const TYPE_AGAIN: Duration = Duration::from_secs(10);
const LOG_BYTES: u32 = 64 << 10;

pub struct Shell<'a> {
    vm: &'a Vm,
    patience: Duration,
    context: &'a Context,
    /// Number of the last command, which marks its output.
    commands: u32,
}

impl<'a> Shell<'a> {
    pub fn new(vm: &'a Vm, patience: Duration, context: &'a Context) -> Self {
        Self { vm, patience, context, commands: 0 }
    }

    /// Waits for the line that ends the boot, and returns the address in it; empty if the guest has none yet.
    pub async fn until_booted(&self) -> Result<String, ApiError> {
        let give_up = Instant::now() + self.patience;
        loop {
            let log = self.log().await;
            if let Some(address) = log.as_deref().ok().and_then(address_at_boot) {
                return Ok(address.into());
            }
            if Instant::now() >= give_up {
                return Err(in_vain("the guest has not finished its boot", &log?));
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Runs a command, and returns whether it succeeded. It may run twice.
    pub async fn run(&mut self, command: &str) -> Result<bool, ApiError> {
        self.commands += 1;
        let (number, give_up) = (self.commands, Instant::now() + self.patience);
        // The shell expands `$?`, so the echo of the typed line matches no mark.
        let line = format!("\rtrue; echo began-{number}=$?; {command}; echo ended-{number}=$?\r");
        let (mut type_at, mut typed) = (Instant::now(), Ok(()));
        loop {
            let log = self.log().await;
            let text = log.as_deref().unwrap_or_default();
            if let Some(succeeded) = mark(text, "ended", number) {
                return Ok(succeeded);
            }
            if Instant::now() >= give_up {
                return Err(in_vain("the guest's shell has not answered", &typed.and(log)?));
            }
            if Instant::now() >= type_at && mark(text, "began", number).is_none() {
                let (tenant, vm, data) = (self.vm.tenant.clone(), self.vm.id.clone(), line.clone().into_bytes().into());
                typed = step!(self.context, send_console_input, ConsoleInput { tenant, vm, data }).map(drop);
                type_at = Instant::now() + TYPE_AGAIN;
            }
            sleep(LOOK_EVERY).await;
        }
    }

    async fn log(&self) -> Result<String, ApiError> {
        let body = ConsoleLogRequest { tenant: self.vm.tenant.clone(), vm: self.vm.id.clone(), max_bytes: LOG_BYTES };
        Ok(String::from_utf8_lossy(&read!(self.context, console_log, body)?.log).into_owned())
    }
}

fn address_at_boot(log: &str) -> Option<&str> {
    let line = log.split_once("TREFOIL-READY ")?.1.split_once('\n')?.0;
    line.split(' ').find_map(|word| word.strip_prefix("ip="))
}

/// Returns whether the exit status behind a mark is 0; `None` while the log has no such mark.
fn mark(log: &str, word: &str, number: u32) -> Option<bool> {
    let mark = format!("{word}-{number}=");
    let digit = log.split(&mark).skip(1).find_map(|rest| rest.chars().next().filter(char::is_ascii_digit))?;
    Some(digit == '0')
}

fn in_vain(what: &str, log: &str) -> ApiError {
    let last = log.lines().map(str::trim).rfind(|line| !line.is_empty());
    let console = last.map_or("its console is empty".into(), |line| format!("its console ends with '{line:.200}'"));
    ApiError::timeout(format!("{what} in time; {console}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_guest_answers_counts() {
        let typed = "# true; echo began-2=$?; false; echo ended-2=$?\r\n";
        assert_eq!((mark(typed, "began", 2), mark(typed, "ended", 2)), (None, None));
        let answered = format!("ended-1=0\r\n{typed}began-2=0\r\nended-2=127\r\n");
        assert_eq!([1, 2, 3].map(|number| mark(&answered, "ended", number)), [Some(true), Some(false), None]);
        assert_eq!(address_at_boot("TREFOIL-READY host=a ip=198.19"), None, "half a line");
        assert_eq!(address_at_boot("TREFOIL-READY host=a ip= boots=1\r\n"), Some(""));
        assert_eq!(address_at_boot("x\r\nTREFOIL-READY host=a ip=10.0.0.2 boots=1\r\n"), Some("10.0.0.2"));
    }
}
