//! `make accept`: the acceptance tests. They test the product's promises on temporary clouds. Each promise gets one line of
//! output: what was tested, the pass criterion, the observation, the verdict.
//!
//! Each part is a file with its [`Line`]s. The checks are plain functions, which the process tests call too. They panic with what
//! is wrong, or return their observation. Each condition is a promise ([`judged`]), unless it is declared a [`figure`].

use std::{
    any::Any,
    fmt,
    io::Write,
    panic::AssertUnwindSafe,
    time::{Duration, Instant},
};

use futures::{FutureExt, future::LocalBoxFuture};
use testkit::skip::{record, skipped};

pub mod aws;
pub mod balancing;
pub mod console;
pub mod everyday;
mod floods;
pub mod guests;
mod hostile;
pub mod hosts;
pub mod networks;
pub mod offsite;
pub mod placement;
pub mod servers;
pub mod sizes;
mod story;
pub mod trust;
pub mod unattended;
pub mod volumes;

/// Parts that can be asked for by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Part {
    /// Load balancers with real guests, and their scaling while leaders are killed.
    Balancing,
    /// Image formats, access to guests, and many machines at once.
    Guests,
    /// Stolen keys, wrong certificates, wrong clocks, and a hostile tenant.
    Trust,
    /// Explanations of placement, and two clouds on one host.
    House,
    /// The cost of security groups, floating IPs, and connections across a live migration.
    Networks,
    /// The web console in a real browser, single sign-on, and checks by external tools.
    Surfaces,
    /// Whole emulated Debian hosts, the installation, mixed hardware, and a bucket that fails.
    Hosts,
    /// Guests under KVM, on Debian hosts whose emulated CPU has AMD-V.
    Kvm,
    /// A pool on a real NFS server, under emulated Debian hosts.
    Nfs,
    /// Volumes on a real Ceph: takeovers, killed jobs, an outage, and what a guest sees.
    Volumes,
    /// A first afternoon: defaults, graphs, ISOs, machines from elsewhere, cards, and files from backups.
    Everyday,
    /// The EC2-compatible endpoint under stock AWS clients, and its networks under real guests.
    Aws,
    /// Notifications, rolling updates, drills on an installed cloud, and moves by load
    Unattended,
    /// The loss of a site, and the speed of the off-site store
    Offsite,
    /// What grows with bytes and time: stores, copies, overlays, and a controller's writes
    Sizes,
}

impl Part {
    /// Returns the arguments of `make` for each piece of `make qualify`. Emulated hosts are slow, so each of their lines is a piece.
    pub fn pieces(self) -> Vec<String> {
        let part = format!("accept\tPART={}", format!("{self:?}").to_lowercase());
        match self {
            Self::Hosts | Self::Kvm | Self::Unattended | Self::Offsite => {
                self.lines().iter().map(|line| format!("{part}\tONLY={}", line.what)).collect()
            }
            _ => vec![part],
        }
    }

    fn lines(self) -> Vec<Line> {
        match self {
            Self::Balancing => balancing::lines(),
            Self::Guests => guests::lines(),
            Self::Trust => trust::lines(),
            Self::House => placement::lines(),
            Self::Networks => networks::lines(),
            Self::Surfaces => console::lines(),
            Self::Hosts => hosts::lines(),
            Self::Kvm => hosts::kvm_lines(),
            Self::Nfs => hosts::nfs_lines(),
            Self::Volumes => volumes::lines(),
            Self::Everyday => everyday::lines(),
            Self::Aws => aws::lines(),
            Self::Unattended => unattended::lines(),
            Self::Offsite => offsite::lines(),
            Self::Sizes => sizes::lines(),
        }
    }
}

/// One acceptance check: a promise, and how it is tested.
pub struct Line {
    pub what: &'static str,
    pub bar: &'static str,
    pub attempt: fn() -> LocalBoxFuture<'static, Seen>,
}

/// Result of an attempt. One that panics has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seen {
    Reached(String),
    /// Every promise was kept, but a speed or a cost has missed its target. Only [`figure`] makes this.
    Missed(String),
    /// A promise was broken: a wrong result, a timeout, or a time that safety depends on.
    Failed(String),
    /// This machine cannot run the check; the text says why.
    Skipped(String),
}

impl Seen {
    /// Reports the result as the test named `test`. Panics if the target was missed, and records a skip if the check could not run.
    ///
    /// # Panics
    /// When the bar was missed.
    pub fn expect(self, test: &str) {
        match self {
            Self::Reached(seen) => println!("{test}: {seen}"),
            Self::Missed(seen) | Self::Failed(seen) => panic!("{test}: {seen}"),
            Self::Skipped(why) => skipped(test, &why),
        }
    }

    /// Adds a promise to a line that measures a figure. A broken one fails the line, whatever the figure.
    pub(crate) fn and_promise(self, is_kept: bool) -> Self {
        match self {
            Self::Reached(seen) | Self::Missed(seen) | Self::Skipped(seen) if !is_kept => Self::Failed(seen),
            other => other,
        }
    }
}

/// An attempt that returns only its observation has checked its promises on the way.
impl From<String> for Seen {
    fn from(seen: String) -> Self {
        Self::Reached(seen)
    }
}

/// Whether a promise was kept, and the observation.
impl From<(bool, String)> for Seen {
    fn from((is_kept, seen): (bool, String)) -> Self {
        judged(is_kept, seen)
    }
}

/// Returns the verdict on a promise.
pub(crate) fn judged(is_kept: bool, seen: String) -> Seen {
    Seen::Reached(seen).and_promise(is_kept)
}

/// Returns the verdict on a speed or a cost. All other conditions of its line go into [`Seen::and_promise`].
pub(crate) fn figure(is_reached: bool, seen: String) -> Seen {
    if is_reached { Seen::Reached(seen) } else { Seen::Missed(seen) }
}

/// Number of lines by verdict.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    pub reached: usize,
    pub missed: usize,
    pub skipped: usize,
    pub failed: usize,
}

impl Count {
    /// Returns 0 when every target was reached, 1 when one was missed or a check failed, and 2 when a check was skipped or none
    /// ran. A skip is not a pass.
    pub fn exit_status(self) -> u8 {
        match self {
            Self { missed: 1.., .. } | Self { failed: 1.., .. } => 1,
            Self { skipped: 1.., .. } | Self { reached: 0, .. } => 2,
            _ => 0,
        }
    }
}

/// `scripts/qualify` reads this text, because the exit status does not tell a missed figure from a failure.
impl fmt::Display for Count {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { reached, missed, skipped, failed } = self;
        write!(f, "{reached} reached, {missed} missed, {skipped} skipped, {failed} failed")
    }
}

/// Runs, in order, the checks of these parts whose text contains `only`, and prints each result.
pub async fn run(parts: &[Part], only: &str) -> Count {
    let (began, mut count) = (Instant::now(), Count::default());
    tell("what | bar | seen | verdict\n");
    for part in parts {
        let _clouds = (aws::Shared, balancing::Shared, hosts::Shared, volumes::Shared);
        for line in part.lines().iter().filter(|line| line.what.contains(only)) {
            // Print this before the attempt, for people who wait.
            tell(&format!("{} | {} | ", line.what, line.bar));
            let tried = Instant::now();
            let (seen, verdict) = attempt(line, &mut count).await;
            tell(&format!("{} | {verdict} ({})\n", seen.replace('\n', " "), seconds(tried.elapsed())));
        }
    }
    tell(&format!("\n{count}, in {}\n", seconds(began.elapsed())));
    count
}

/// Runs one line, and counts it. Returns the observation and the verdict's word.
async fn attempt(line: &Line, count: &mut Count) -> (String, &'static str) {
    match AssertUnwindSafe((line.attempt)()).catch_unwind().await.unwrap_or_else(|panic| Seen::Failed(said(&*panic))) {
        Seen::Reached(seen) => (seen, verdict(&mut count.reached, "reached")),
        Seen::Missed(seen) => (seen, verdict(&mut count.missed, "MISSED")),
        Seen::Failed(seen) => (seen, verdict(&mut count.failed, "FAILED")),
        Seen::Skipped(why) => {
            record(line.what, &why);
            (why, verdict(&mut count.skipped, "SKIPPED"))
        }
    }
}

fn verdict(count: &mut usize, word: &'static str) -> &'static str {
    *count += 1;
    word
}

fn seconds(time: Duration) -> String {
    format!("{:.0} s", time.as_secs_f64())
}

/// Prints text. Errors are ignored, so that a closed terminal does not stop the run.
fn tell(text: &str) {
    let mut out = std::io::stdout();
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

/// Returns the message of a panic. Its location has already been printed.
fn said(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
    text.unwrap_or("it panicked").split("Stack backtrace").next().unwrap_or_default().trim().to_owned()
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort();
    (times[(times.len() - 1) / 2] + times[times.len() / 2]) / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_not_tried_is_no_pass_and_what_was_missed_counts_first() {
        let status = |reached, missed, skipped| Count { reached, missed, skipped, failed: 0 }.exit_status();
        assert_eq!(
            [status(3, 0, 0), status(3, 1, 0), status(3, 0, 1), status(3, 1, 1), status(0, 0, 0)],
            [0, 1, 2, 1, 2]
        );
    }

    #[tokio::test]
    async fn only_a_figure_is_missed_and_a_broken_promise_beside_it_fails() {
        let line = |bar, attempt| Line { what: "writes", bar, attempt };
        for line in [
            line("MISSED", || async { figure(false, "slow".into()).and_promise(true) }.boxed_local()),
            line("FAILED", || async { figure(false, "slow, 1 lost".into()).and_promise(false) }.boxed_local()),
            line("FAILED", || async { figure(true, "fast, 1 lost".into()).and_promise(false) }.boxed_local()),
            line("FAILED", || async { (false, "1 lost".to_owned()).into() }.boxed_local()),
            line("FAILED", || async { panic!("timed out") }.boxed_local()),
        ] {
            let mut count = Count { reached: 1, ..Count::default() };
            let (seen, word) = attempt(&line, &mut count).await;
            assert_eq!((word, count.failed > 0, count.exit_status()), (line.bar, line.bar == "FAILED", 1), "{seen}");
        }
    }
}
