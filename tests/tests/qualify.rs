//! Tests `scripts/qualify` in a repository of its own, whose suites take no time.

use std::{
    fs,
    path::PathBuf,
    process::{Command, Stdio},
    time::Duration,
};

use testkit::{cloud::until, mutate::work_tree};
use tests::accept::Count;

/// Each piece notes that it ran. Files in `$OUTSIDE` make it hang or end otherwise, and so does the tracked file `bug`.
const MAKEFILE: &str = r#"
pieces:
	@printf 'jepsen\tONLY=%s\tSEED=random\n' first "sec'ond | x" third
jepsen:
	@echo "$$ONLY $$SEED" >>$$OUTSIDE/ran
	@[ "$$ONLY" != third ] || [ ! -e $$OUTSIDE/hang ] || { cat $$OUTSIDE/hang; echo $$$$ >$$OUTSIDE/pid; exec sleep 600; }
	@[ "$$ONLY" != first ] || [ ! -e bug ] || { echo 'register BROKEN in /tmp/some/where'; exit 1; }
	@[ "$$ONLY" != first ] || [ ! -e $$OUTSIDE/unknown ] || exit 3
	@[ "$$ONLY" != first ] || [ ! -e $$OUTSIDE/lines ] || { cat $$OUTSIDE/lines; exit 1; }
	@[ "$$ONLY" != first ] || [ ! -e $$OUTSIDE/skip ] || echo 'links: not root' >>$$TREFOIL_SKIPPED
"#;

struct Project(tempfile::TempDir);

impl Project {
    fn new() -> Self {
        let project = Self(tempfile::tempdir().unwrap());
        for folder in ["clone/scripts", "clone/.config/sets", "clone/docs/measured"] {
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
        command.env("XDG_CACHE_HOME", self.path("cache")).env("OUTSIDE", self.0.path()).env("CI_OVERRUN_SECONDS", "0");
        command
    }

    /// Returns the exit status, and the pieces that have run since the last call, each with its seed.
    fn qualify(&self, arguments: &[&str]) -> (i32, Vec<String>) {
        let status = self.command().args(arguments).status().unwrap().code().unwrap();
        let ran = fs::read_to_string(self.path("ran")).unwrap_or_default();
        self.write("ran", "");
        (status, ran.lines().map(str::to_owned).collect())
    }

    /// Returns the exit status, and all that was printed.
    fn output(&self, arguments: &[&str]) -> (i32, String) {
        let output = self.command().args(arguments).stdout(Stdio::piped()).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    /// Writes a set, as an editor on Windows would, and a record in which its pieces have passed in so many seconds.
    fn write_set(&self, name: &str, pieces: &[(&str, u32)]) {
        let (mut set, mut record) = (String::from("\u{feff}# A comment.\r\n\r\n"), String::new());
        for (piece, seconds) in pieces {
            set += &format!(" make jepsen  ONLY={piece} SEED=random \r\n");
            record += &format!("make jepsen ONLY={piece} SEED=random\tpass\told\t1\t\t{seconds}\n");
        }
        self.write(&format!("clone/.config/sets/{name}.txt"), &set);
        self.write("clone/docs/measured/verdicts.tsv", &record);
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

fn wait_for_end(pid: &str) {
    let has_ended =
        || Ok(fs::read(format!("/proc/{}/cmdline", pid.trim())).unwrap_or_default().is_empty().then_some(()));
    until("the piece ends with its runner", Duration::from_secs(60), has_ended).unwrap();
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
    wait_for_end(&pid);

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
    assert!(project.page().contains("| `make jepsen` | 2 | 0 | 0 | 0 | 1 | 0 |"), "{}", project.page());
}

#[test]
fn a_round_goes_on_after_a_fix() {
    let project = Project::new();
    project.write_set("release", &[("first", 1), ("third", 1)]);
    project.write("clone/bug", "");
    project.commit();
    assert_eq!(project.qualify(&[]).0, 1);
    project.git("rm -q bug");
    project.commit();
    let (status, ran) = project.qualify(&["--since", "HEAD~"]);
    assert_eq!((status, names(&ran)), (0, vec!["first"]));
    let page = project.page();
    let summary = page.lines().find(|line| line.contains("The release set")).unwrap();
    assert_eq!(summary.matches("1 pass at ").count(), 2, "one piece at each commit: {summary}");
    assert_eq!(project.qualify(&["--since", "HEAD", "--commit", "HEAD~"]), (2, vec![]));
    assert_eq!(project.qualify(&["--since", "HEAD"]).1.len(), 2, "earlier passes do not count");
}

#[test]
fn a_piece_is_missed_only_if_it_ran_to_its_end_and_broke_no_promise() {
    let (slow, lost) = ("speed | 2 | 3 times | MISSED\n", "data | 0 | 7 lost | FAILED\n");
    let count = |failed| format!("{}, in 3 s\n", Count { missed: 1, failed, ..Count::default() });
    for (lines, shown, status_of_set) in [
        ([slow, &count(0)].concat(), "` | missed |", 0),
        ([&slow.repeat(99), lost, &count(1)].concat(), "7 lost", 1),
        ([lost, slow, &count(1)].concat(), "**FAIL**", 1),
        ([slow, "it crashes\n"].concat(), "**FAIL**", 1),
    ] {
        let project = Project::new();
        project.write_set("release", &[("first", 1)]);
        project.write("lines", &lines);
        assert_eq!(project.qualify(&["--only", "first"]).0, 1);
        assert!(project.page().contains(shown), "{}", project.page());
        let (status, ran) = project.qualify(&["--set", "release"]);
        assert_eq!((status, ran.is_empty()), (status_of_set, status_of_set == 0), "{lines}");
    }
}

#[test]
fn the_page_stays_under_8_kb_and_begins_with_the_failures() {
    let project = Project::new();
    project.write("clone/Makefile", "pieces:\n\t@printf 'accept\\tONLY=%s\\n' $$(seq 300)\n");
    project.commit();
    let row = |number| {
        let verdict = if number == 300 { "fail" } else { "missed" };
        format!("make accept ONLY={number}\t{verdict}\told\t1\t\t1\t\t\t{}\n", "µ".repeat(900))
    };
    project.write("clone/docs/measured/verdicts.tsv", &String::from_iter((1..=300).map(row)));
    project.qualify(&["--minutes", "0"]);
    let page = project.page();
    assert!(page.len() < 8000 && page.contains("ONLY=300` | **FAIL**") && page.ends_with(" more.\n"), "{page}");
}

#[test]
fn a_set_says_how_long_it_takes_and_refuses_a_piece_that_is_gone() {
    let project = Project::new();
    project.write_set("ci", &[("first", 3600), ("third", 1200)]);
    project.write("clone/.config/sets/release.txt", "include ci\n");
    let (status, said) = project.output(&["--set", "release", "--minutes", "0"]);
    assert!(status == 2 && said.contains("2 pieces to run: 1 h 20 min"), "{said}");
    let (status, ran) = project.qualify(&["--set", "release"]);
    assert_eq!((status, names(&ran)), (0, vec!["first", "third"]));

    project.write("clone/.config/sets/release.txt", "include ci\nmake jepsen ONLY=renamed\n");
    for (argument, named) in
        [("--set=release", "ONLY=renamed"), ("--check", "ONLY=renamed"), ("--set=x", "ci, release")]
    {
        let (status, said) = project.output(&[argument]);
        assert!(status == 2 && said.contains(named), "{said}");
    }
}

#[test]
fn ci_names_what_it_leaves_out_and_fails_only_for_what_it_ran() {
    let project = Project::new();
    project.write_set("ci", &[("first", 1), ("third", 3600)]);
    let (status, said) = project.output(&["--ci", "--minutes", "10"]);
    assert!(status == 0 && said.contains("pass: make jepsen ONLY=first"), "{said}");
    assert!(said.contains("left out: make jepsen ONLY=third"), "{said}");
    for file in ["unknown", "clone/bug"] {
        project.write(file, "");
        assert_eq!(project.qualify(&["--ci", "--minutes", "10"]).0, 1, "{file}");
    }
}

#[test]
fn ci_ends_a_piece_that_overruns_and_keeps_its_failures() {
    let project = Project::new();
    project.write_set("ci", &[("third", 0)]);
    for (printed, wanted, word) in [("", 0, "left out"), ("   FAIL [ 1.0s] a_test\n", 1, "fail")] {
        project.write("hang", printed);
        let (status, said) = project.output(&["--ci", "--minutes", "0.1"]);
        assert!(status == wanted && said.contains(&format!("{word}: make jepsen ONLY=third")), "{said}");
        wait_for_end(&project.hanging());
    }
}

#[test]
fn the_order_of_ci_follows_from_the_commit() {
    let (project, pieces) = (Project::new(), Vec::from_iter((0..20).map(|number| number.to_string())));
    project.write_set("ci", &Vec::from_iter(pieces.iter().map(|piece| (piece.as_str(), 1))));
    let order = || project.output(&["--ci", "--minutes", "0"]);
    let first = order();
    assert_eq!(order(), first);
    project.commit();
    assert_ne!(order(), first);
}
