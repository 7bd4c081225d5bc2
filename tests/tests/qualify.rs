//! Tests `scripts/qualify` in a repository of its own, whose suites take no time.

use std::{
    fs,
    path::PathBuf,
    process::{Command, Stdio},
    time::Duration,
};

use testkit::{cloud::until, mutate::work_tree};

/// Each piece notes that it ran. Files in `$OUTSIDE` make it hang or end otherwise, and so does the tracked file `bug`.
const MAKEFILE: &str = r#"
pieces:
	@printf 'jepsen\tONLY=%s\tSEED=random\n' first "sec'ond | x" third
jepsen:
	@echo "$$ONLY $$SEED" >>$$OUTSIDE/ran
	@[ "$$ONLY" != third ] || [ ! -e $$OUTSIDE/hang ] || { echo $$$$ >$$OUTSIDE/pid; exec sleep 600; }
	@[ "$$ONLY" != first ] || [ ! -e bug ] || { echo 'register BROKEN in /tmp/some/where'; exit 1; }
	@[ "$$ONLY" != first ] || [ ! -e $$OUTSIDE/unknown ] || exit 3
	@[ "$$ONLY" != first ] || [ ! -e $$OUTSIDE/lines ] || { cat $$OUTSIDE/lines; exit 1; }
	@[ "$$ONLY" != first ] || [ ! -e $$OUTSIDE/skip ] || echo 'links: not root' >>$$TREFOIL_SKIPPED
"#;

struct Project(tempfile::TempDir);

impl Project {
    fn new() -> Self {
        let project = Self(tempfile::tempdir().unwrap());
        for folder in ["clone/scripts", "clone/docs/measured"] {
            fs::create_dir_all(project.path(folder)).unwrap();
        }
        fs::copy(work_tree().unwrap().join("scripts/qualify"), project.path("clone/scripts/qualify")).unwrap();
        project.git("init -q");
        project.write("clone/Makefile", MAKEFILE);
        project.commit();
        project
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    fn git(&self, line: &str) {
        let mut git = Command::new("git");
        git.args(["-c", "user.name=test", "-c", "user.email=test@example.org"]).args(line.split(' '));
        assert!(git.current_dir(self.path("clone")).status().unwrap().success(), "{line}");
    }

    fn commit(&self) {
        self.git("add -A");
        self.git("commit -q --no-gpg-sign -m change");
    }

    fn command(&self) -> Command {
        let mut command = Command::new("python3");
        command.arg(self.path("clone/scripts/qualify")).stdout(Stdio::null());
        command.env("XDG_CACHE_HOME", self.path("cache")).env("OUTSIDE", self.0.path());
        command
    }

    /// Returns the exit status, and the pieces that have run since the last call, each with its seed.
    fn qualify(&self, arguments: &[&str]) -> (i32, Vec<String>) {
        let status = self.command().args(arguments).status().unwrap().code().unwrap();
        let ran = fs::read_to_string(self.path("ran")).unwrap_or_default();
        self.write("ran", "");
        (status, ran.lines().map(str::to_owned).collect())
    }

    /// Waits until the third piece hangs, and returns its process id.
    fn hanging(&self) -> String {
        let pid = || Ok(fs::read_to_string(self.path("pid")).ok().filter(|pid| pid.ends_with('\n')));
        until("the third piece runs", Duration::from_secs(60), pid).unwrap()
    }

    fn page(&self) -> String {
        fs::read_to_string(self.path("clone/docs/measured/verdicts.md")).unwrap()
    }
}

fn names(ran: &[String]) -> Vec<&str> {
    ran.iter().map(|line| line.rsplit_once(' ').unwrap().0).collect()
}

#[test]
fn a_kill_loses_one_piece_and_another_machine_goes_on() {
    let project = Project::new();
    project.write("hang", "");
    let mut runner = project.command().spawn().unwrap();
    let pid = project.hanging();
    runner.kill().unwrap();
    runner.wait().unwrap();
    let has_ended =
        || Ok(fs::read(format!("/proc/{}/cmdline", pid.trim())).unwrap_or_default().is_empty().then_some(()));
    until("the piece ends with its runner", Duration::from_secs(60), has_ended).unwrap();

    project.commit();
    fs::remove_file(project.path("hang")).unwrap();
    fs::remove_dir_all(project.path("cache")).unwrap();
    let (status, ran) = project.qualify(&[]);
    assert_eq!((status, names(&ran)), (0, vec!["first", "sec'ond | x", "third", "third"]));
    assert_eq!(project.qualify(&[]), (0, vec![]));
    assert_eq!(project.qualify(&["--check"]).0, 0);
}

#[test]
fn a_bug_turns_the_page_red_and_its_seed_runs_first_at_the_next_commit() {
    let project = Project::new();
    assert_eq!(project.qualify(&["--minutes", "0"]), (2, vec![]), "no verdict is no pass");
    project.write("clone/bug", "");
    assert_eq!(project.qualify(&[]).0, 0, "only what is committed is tested");
    project.commit();
    let (status, failed) = project.qualify(&["--only", "first"]);
    let page = project.page();
    assert!(status == 1 && page.contains("**FAIL**") && page.contains("`register BROKEN in where`"), "{page}");

    project.git("rm -q bug");
    project.commit();
    assert_eq!(project.qualify(&["--minutes", "0"]).0, 2, "the passes of another commit do not count");
    let (status, ran) = project.qualify(&[]);
    assert_eq!((status, &ran[0], ran.len()), (0, &failed[0], 3));
    assert!(!project.page().contains("FAIL"));
}

#[test]
fn the_page_has_every_missed_line_with_its_figure() {
    let project = Project::new();
    let bar = "a long bar ".repeat(20);
    project.write(
        "lines",
        &format!("speed | {bar} | 3 times | MISSED\nsize | 2 | 1 | reached\ndata | 0 | 7 lost | MISSED\n"),
    );
    assert_eq!(project.qualify(&["--only", "first"]).0, 1);
    let page = project.page();
    assert!(page.contains("3 times") && page.contains("7 lost") && !page.contains("reached"), "{page}");
}

#[test]
fn skipped_and_unknown_are_not_green_and_a_later_pass_says_so() {
    let project = Project::new();
    for (file, shown) in [("skip", "**SKIPPED**"), ("unknown", "**UNKNOWN** at try 2")] {
        project.write(file, "");
        assert_eq!(project.qualify(&[]).0, 2);
        assert!(project.page().contains(shown), "{}", project.page());
        fs::remove_file(project.path(file)).unwrap();
    }
    assert_eq!(project.qualify(&[]).0, 0);
    assert!(project.page().contains("pass at try 3"), "{}", project.page());
    assert_eq!(project.qualify(&["--only", "no such piece"]).0, 2);
    project.write("clone/docs/measured/verdicts.md", "all is well");
    assert_eq!(project.qualify(&["--check"]).0, 2);
}

#[test]
fn two_runners_share_the_pieces_and_the_record_of_one_commit() {
    let project = Project::new();
    project.write("hang", "");
    let mut runner = project.command().args(["--only", "third"]).spawn().unwrap();
    let pid = project.hanging();
    let (status, ran) = project.qualify(&[]);
    assert_eq!((status, names(&ran)), (2, vec!["third", "first", "sec'ond | x"]));
    project.write("clone/bug", "");
    project.commit();
    assert_eq!(project.qualify(&[]), (2, vec![]), "the copy stays at its commit");

    assert!(Command::new("sh").args(["-c", &format!("kill {pid}")]).status().unwrap().success());
    runner.wait().unwrap();
    assert!(project.page().contains("| `make jepsen` | 2 | 0 | 0 | 1 | 0 |"), "{}", project.page());
}

#[test]
fn a_round_goes_on_after_a_fix() {
    let project = Project::new();
    project.write("clone/bug", "");
    project.commit();
    assert_eq!(project.qualify(&[]).0, 1);
    project.git("rm -q bug");
    project.commit();
    let (status, ran) = project.qualify(&["--since", "HEAD~"]);
    assert_eq!((status, names(&ran)), (0, vec!["first"]));
    assert_eq!(project.qualify(&["--since", "HEAD", "--commit", "HEAD~"]), (2, vec![]));
    assert_eq!(project.qualify(&["--since", "HEAD"]).1.len(), 2, "earlier passes do not count");
}
