//! The console of three installed servers, with Ceph and real guests: what simulated hosts cannot show.

use std::{
    cell::RefCell,
    fs::File,
    io::{BufRead, BufReader, Write},
    process::{Child, ChildStdout, Command, Stdio},
    time::Duration,
};

use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, setns, unshare},
};
use testkit::{cloud::until, cluster::binary};

use super::{NO_BROWSER, Seen};
use crate::browser::{Browser, ENTER};

const ADDRESS: &str = "https://cloud.test:7443";
/// Time for three hosts to be drained and rebooted in turn.
const TIMEOUT: Duration = Duration::from_mins(20);

/// The shell of `installed.sh`. The servers go when it is dropped.
struct Servers {
    shell: Child,
    answers: BufReader<ChildStdout>,
}

impl Servers {
    fn start() -> Self {
        let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/src/accept/unattended/installed.sh"));
        script.arg("shell").env("TREFOIL_BIN", binary().expect("the program is built"));
        let mut shell = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("the script runs");
        Self { answers: BufReader::new(shell.stdout.take().expect("a pipe")), shell }
    }

    /// Returns the last line that a command prints, as an error if the command has ended the shell.
    fn run(&mut self, command: &str) -> Result<String, String> {
        drop(writeln!(self.shell.stdin.as_ref().expect("a pipe"), "{command}"));
        let mut last = String::new();
        for line in (&mut self.answers).lines().map_while(Result::ok).filter(|line| !line.is_empty()) {
            if line == "." {
                return Ok(last);
            }
            last = line;
        }
        Err(last)
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        drop(self.shell.wait());
    }
}

pub fn on_servers() -> Seen {
    let mut servers = Servers::start();
    if let Err(said) = servers.run("name_console; allow_drills; ip -n $switch link set lo up") {
        let is_skipped = servers.shell.wait().is_ok_and(|it| it.code() == Some(3));
        return if is_skipped { Seen::Skipped(said) } else { Seen::Failed(said) };
    }
    // Namespaces belong to a thread, and to the processes that it starts.
    let played = std::thread::spawn(move || {
        let [switch, dir] = ["echo $switch", "echo $dir"].map(|it| servers.run(it).expect("the shell answers"));
        setns(File::open(format!("/run/netns/{switch}")).expect("a switch"), CloneFlags::CLONE_NEWNET).expect("root");
        unshare(CloneFlags::CLONE_NEWNS).expect("root");
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_SLAVE, None::<&str>).expect("root");
        mount(Some(&*format!("{dir}/resolv.conf")), "/etc/resolv.conf", None::<&str>, MsFlags::MS_BIND, None::<&str>)
            .expect("root");
        let Some(browser) = Browser::start() else { return Seen::Skipped(NO_BROWSER.into()) };
        let desk = Desk { browser, servers: RefCell::new(servers) };
        let token = desk.run(r#"sed -n 's/^token = "\(.*\)"/\1/p' $TREFOIL_CONFIG"#);
        desk.go("/login");
        desk.browser.keys("textbox", "Token", &format!("{token}{ENTER}"));
        desk.browser.sees("Needs attention");
        let only = std::env::var("TASKS").unwrap_or_default();
        for (name, task) in TASKS.iter().filter(|(name, _)| only.is_empty() || only.contains(name)) {
            eprintln!("== {name}");
            task(&desk);
            desk.run("await is_well");
        }
        Seen::Reached(if only.is_empty() { "all of it".into() } else { only })
    });
    played.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

type Task = fn(&Desk);

const TASKS: [(&str, Task); 8] = [
    ("serial", Desk::types_on_a_serial_console),
    ("files", Desk::fetches_a_file_of_a_backup),
    ("ceph", Desk::sees_an_osd_go_down),
    ("controllers", Desk::outlasts_each_controller),
    ("rollout", Desk::rolls_out_only_what_passes),
    ("reboot", Desk::reboots_a_host),
    ("drill", Desk::runs_a_drill),
    ("update", Desk::updates_all_hosts),
];

struct Desk {
    browser: Browser,
    servers: RefCell<Servers>,
}

impl Desk {
    fn run(&self, command: &str) -> String {
        self.servers.borrow_mut().run(command).unwrap_or_else(|said| panic!("{command}: {said}"))
    }

    fn go(&self, path: &str) {
        self.browser.open(&format!("{ADDRESS}{path}"));
    }

    /// Waits until the open page shows a text, without loading it again.
    fn awaits(&self, text: &str) {
        let seen = until(text, TIMEOUT, || Ok(self.browser.text().contains(text).then_some(())));
        assert!(seen.is_ok(), "no '{text}' in {}", self.browser.text());
    }

    fn submits(&self, form: &str, button: &str) {
        self.browser.click("DisclosureTriangle", form);
        self.browser.click("button", button);
    }

    fn types_on_a_serial_console(&self) {
        self.go(&format!("/vms/{}/console", self.run(r#"field 'it["id"]' vm show writer"#)));
        self.browser.sees("connected");
        self.browser.press(&format!("echo $((6 * 7))=typed{ENTER}"));
        self.awaits("42=typed");
    }

    fn fetches_a_file_of_a_backup(&self) {
        self.run("inside writer 'echo saved >/letter'; t backup create writer --wait");
        let backup = self.run(r#"field 'it[-1]["id"]' backup list"#);
        self.go(&format!("/backups/{backup}/files?tenant=acme"));
        let link = self.browser.property("link", "letter", "href");
        assert_eq!(self.browser.run(&format!("return fetch('{link}').then((it) => it.text())")), "saved\n");
    }

    fn sees_an_osd_go_down(&self) {
        self.go("/storage-pools/ceph");
        ["Monitors", "rack3", "Outlasts a host"].iter().for_each(|text| self.browser.sees(text));
        assert!(!self.browser.text().contains("OSD_DOWN"));
        self.run("on 1 'systemctl stop ceph-osd@0'");
        self.awaits("osds down");
        self.run("on 1 'systemctl start ceph-osd@0'");
    }

    /// The browser does not say which controller it uses, so each dies in turn.
    fn outlasts_each_controller(&self) {
        self.go("/parameters?tenant=acme");
        for server in 1..=3 {
            self.run(&format!(
                "on {server} 'systemctl kill -s KILL trefoil-controller; systemctl stop trefoil-controller'"
            ));
            let word = self.run("word=after$RANDOM; t parameter set $word yes; echo $word");
            self.browser.sees(&word);
            self.run(&format!("on {server} 'systemctl start trefoil-controller'; await is_well"));
        }
    }

    fn rolls_out_only_what_passes(&self) {
        let machine = "--image trefoil/small --flavor it";
        for line in [
            r"printf '#!/bin/sh\nhttpd -p 8080 -h /\n' >$dir/serve",
            "t flavor create it --vcpus 1 --memory 128M --disk 1G",
            "t security-group set default --add tcp/8080",
            "t target-group create app --network default --port 8080 --drain 0s",
            "t lb create app --network default --target-groups; t lb listen app --port 80 --target-group app",
            &format!("t launch-template create app {machine} --user-data $dir/serve"),
            "t scaling-group create app --template app --network default --min 1 --max 1 --attach app",
            r#"await says '^in$' field 'it["targets"][0]["state"]' target-group show app"#,
            &format!("t launch-template add-version app {machine}"),
        ] {
            self.run(line);
        }
        let members = || self.run(r#"field '*(m["id"] for m in it["members"])' scaling-group show app"#);
        let (first, start) = (members(), || {
            self.go("/scaling-groups/app?tenant=acme");
            self.submits("Replace all VMs", "Start the refresh");
            self.browser.keys("textbox", "Type app to confirm", &format!("app{ENTER}"));
        });
        start();
        self.run(r#"await says out field '*(t["state"] for t in it["targets"])' target-group show app"#);
        self.awaits("0 of 1");
        self.browser.click("button", "Cancel the refresh app");
        self.run(r#"await says '^1$' field 'len(it["members"])' scaling-group show app"#);
        assert_eq!(members(), first, "the VM that serves stays");

        self.run(&format!("t launch-template add-version app {machine} --user-data $dir/serve"));
        start();
        ["Cancel the refresh", "Replace all VMs"].iter().for_each(|text| self.awaits(text));
        self.run(r#"await says '^1$' field 'len(it["members"])' scaling-group show app"#);
        assert!(!members().contains(&first));
        self.run("t scaling-group delete app --force --wait; t lb delete app");
    }

    fn reboots_a_host(&self) {
        let host = self.run("echo $(($(host_of writer) % 3 + 1))");
        let boot = || self.run(&format!("on {host} 'cat /proc/sys/kernel/random/boot_id'"));
        let before = boot();
        self.go(&format!("/nodes/rack{host}"));
        self.submits("Reboot", &format!("Reboot rack{host}"));
        self.run(&format!("await says '^[0-9a-f-]+$' on {host} 'grep -v {before} /proc/sys/kernel/random/boot_id'"));
        self.run("await is_well");
        assert_ne!(boot(), before);
    }

    fn runs_a_drill(&self) {
        self.go("/node-runs");
        self.submits("Run a drill", "Start drill");
        self.awaits("passed");
    }

    fn updates_all_hosts(&self) {
        let before = self.run("echo $(boots)");
        self.go("/node-runs");
        self.submits("Update all hosts", "Start update");
        self.awaits("running");
        self.run(r#"t node runs "$(field 'it["runs"][0]["id"]' node runs)" --wait"#);
        until("the page follows", TIMEOUT, || Ok((!self.browser.text().contains("running")).then_some(())))
            .expect("it does");
        assert!(self.run("echo $(boots)").split(' ').all(|boot| !before.contains(boot)), "a host was not rebooted");
        assert_ne!(self.run("longest"), "", "the guest was restarted");
    }
}
