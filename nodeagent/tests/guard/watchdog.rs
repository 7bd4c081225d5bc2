//! Tests when guards arm and disarm a watchdog, and how they follow each other. The watchdog is a file of `guard_parts`.

use super::*;

impl Host {
    fn watchdog(&self) -> PathBuf {
        self.0.path().join("watchdog")
    }

    fn plug_watchdog(&self, least_seconds: u32) {
        fs::write(self.watchdog(), least_seconds.to_string()).unwrap();
    }

    fn watchdog_is(&self, state: &str) -> bool {
        fs::read_to_string(self.watchdog().with_extension("state")).is_ok_and(|found| found == state)
    }

    /// Starts a guard as its unit does.
    fn unit(&self) -> Process {
        Process(Command::new(PARTS).arg("guard").arg(self.data()).arg(self.watchdog()).spawn().unwrap())
    }

    /// Keeps a guard running as the agent does, until the runtime is dropped.
    fn supervise(&self, watchdog: Option<PathBuf>) -> tokio::runtime::Runtime {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let program = GuardProgram { program: self.script(), build: guard::build(Path::new(PARTS)), watchdog };
        runtime.spawn(Supervisor::new(self.data(), program, Arc::new(Leases::open(&self.data()).unwrap())).keep());
        runtime
    }
}

/// Returns the process of the guard that works, if it feeds a watchdog or does not.
fn guard_that(page: &Page, feeds: bool) -> Option<u32> {
    let sign = page.sign().filter(|sign| sign.is_fresh(clock::boottime_nanos()) && sign.watchdog == feeds);
    sign.map(|sign| sign.pid).filter(|pid| !is_gone(*pid))
}

fn stop(guard: &mut Process) {
    signal(guard, Signal::SIGTERM);
    wait("the guard ends", || is_gone(guard.0.id()));
    assert!(guard.0.wait().unwrap().success());
}

#[test]
fn a_watchdog_that_is_missing_or_too_slow_is_reported_by_a_guard_that_works() {
    let host = Host::new();
    let page = Page::open(&host.data()).unwrap();
    permit(&page, 0);
    let (guest, mut unit) = (host.guest(1), host.unit());
    let says = |text: &str| guard::problems(&host.data()).iter().any(|problem| problem.what.contains(text));
    wait("it misses the device", || says("cannot be opened"));
    host.plug_watchdog(5);
    wait("it refuses the device", || says("a lease allows 4 s at most"));
    assert!(host.watchdog_is("disarmed"));
    wait("it guards all the same", || is_stopped(&guest) && guard_that(&page, false) == Some(unit.0.id()));
    stop(&mut unit);

    host.plug_watchdog(3);
    let unit = host.unit();
    wait("the next one takes 3 s", || guard_that(&page, true) == Some(unit.0.id()));
    assert!(host.watchdog_is("armed") && guard::problems(&host.data()).is_empty());
}

#[test]
fn the_last_guard_stops_its_guests_before_it_disarms_and_a_killed_one_disarms_nothing() {
    let host = Host::new();
    let page = Page::open(&host.data()).unwrap();
    permit(&page, 600 * SECOND);
    host.plug_watchdog(2);
    let (exclusive, available, mut unit) = (host.guest(1), host.guest(2), host.unit());
    wait("it feeds", || guard_that(&page, true).is_some());
    stop(&mut unit);
    assert!(host.watchdog_is("disarmed") && is_stopped(&exclusive) && !is_stopped(&available));

    let mut unit = host.unit();
    wait("the next guard lets it go on", || !is_stopped(&exclusive) && host.watchdog_is("armed"));
    unit.kill();
    assert!(host.watchdog_is("armed"));
}

#[test]
fn the_unit_and_the_agent_take_over_from_each_other_and_no_guest_is_stopped() {
    let host = Host::new();
    let page = Page::open(&host.data()).unwrap();
    permit(&page, 600 * SECOND);
    host.plug_watchdog(2);
    let guest = host.guest(1);
    let watch = Watch::begin(&guest);
    let agent = host.supervise(None);
    wait("the agent's own guard works", || guard_that(&page, false).is_some());
    let mut unit = host.unit();
    wait("the unit takes over", || guard_that(&page, true) == Some(unit.0.id()));
    stop(&mut unit);
    wait("the agent's own guard follows", || guard_that(&page, false).is_some());
    assert!(host.watchdog_is("disarmed"));

    drop(agent);
    let agent = host.supervise(Some(host.watchdog()));
    wait("an agent with a watchdog replaces that guard", || guard_that(&page, true).is_some());
    drop(agent);
    let agent = host.supervise(None);
    wait("and one without replaces this", || guard_that(&page, false).is_some() && host.watchdog_is("disarmed"));
    drop(agent);
    assert!(watch.end().iter().all(|seen| !seen.stopped));
}
