//! The web console in a real browser: twelve tasks that a person finishes without a manual, and how fast it is.

use std::{
    fs,
    process::Command,
    time::{Instant, SystemTime, UNIX_EPOCH},
};

use futures::FutureExt;

use super::{Line, Seen};
use crate::{
    browser::{Browser, ENTER},
    up::Up,
};

mod judges;
mod pages;
mod sign_on;

/// Chromium's role of the line that unfolds a form.
const FOLD: &str = "DisclosureTriangle";
const MACHINE: &str = "--image debian-13 --flavor tiny --network blue";
const NO_BROWSER: &str = "the packages chromium and chromium-driver are not installed";

pub fn lines() -> Vec<Line> {
    vec![
        Line {
            what: "Twelve tasks in the web console, by role and visible name",
            bar: "each is finished",
            attempt: || async { twelve_tasks() }.boxed_local(),
        },
        Line {
            what: "The web console with 20,000 machines",
            bar: "a page p99 at most 50 ms and 100 KB; a change is seen in 300 ms (median); live again 5 s after its controller is killed",
            attempt: || async { large_cloud() }.boxed_local(),
        },
        Line {
            what: "100 open pages at 100 changes a second among 20,000 machines",
            bar: "at most 5 % of a core of their controller",
            attempt: || pages::hundred().boxed_local(),
        },
        Line {
            what: "The graphical console of a real guest",
            bar: "shows what the guest draws and takes keys, also after a migration",
            attempt: || async { super::guests::booted::on_its_screen() }.boxed_local(),
        },
        Line {
            what: "Single sign-on at oidc-provider, and trefoil login",
            bar: "RS256 and ES256 let in; no rule, a used code and a foreign state do not; tokens outlive the provider",
            attempt: || async { sign_on::at_a_provider().unwrap_or_else(Seen::Skipped) }.boxed_local(),
        },
        Line {
            what: "axe-core on every page, light and dark",
            bar: "no violation",
            attempt: || async { judges::axe().unwrap_or_else(Seen::Skipped) }.boxed_local(),
        },
        Line {
            what: "promtool on metrics, rules and their tests",
            bar: "no complaint",
            attempt: || async { judges::promtool().unwrap_or_else(Seen::Skipped) }.boxed_local(),
        },
        Line {
            what: "focus-validator on an invoice with price change, credit and recovery",
            bar: "passes, but for the two rules that contradict each other",
            attempt: || async { judges::focus().unwrap_or_else(Seen::Skipped) }.boxed_local(),
        },
        Line {
            what: "lintian on the Debian packages",
            bar: "no error",
            attempt: || async { judges::lintian().unwrap_or_else(Seen::Skipped) }.boxed_local(),
        },
        Line {
            what: "schemathesis for 5 minutes",
            bar: "no 500, no answer outside its schema",
            attempt: || async { judges::schemathesis().unwrap_or_else(Seen::Skipped) }.boxed_local(),
        },
    ]
}

/// A browser before a cloud with a tenant, an image and a network.
struct Desk {
    browser: Browser,
    up: Up,
    /// The operator's sign-in link, and the console's address.
    link: String,
    address: String,
}

/// Plays the tasks. With `TREFOIL_PICTURE=FILE` it also writes the README's picture there, in base64.
pub fn twelve_tasks() -> Seen {
    let Some(desk) = Desk::new() else { return Seen::Skipped(NO_BROWSER.into()) };
    desk.a_member_makes_machines();
    desk.a_member_looks_after_them();
    desk.a_member_brings_an_image();
    desk.a_member_connects_them();
    desk.an_admin_pays_and_lets_in();
    desk.an_operator_repairs();
    Seen::Reached("12 of 12".into())
}

fn large_cloud() -> Seen {
    let Some(desk) = Desk::new() else { return Seen::Skipped(NO_BROWSER.into()) };
    let (Desk { browser, up, .. }, token) = (&desk, desk.user("ann", "member"));
    up.typed(&format!("vm create first {MACHINE} --wait"));
    // They wait for room, so that the simulated hosts take no processor time.
    for batch in 0..20 {
        up.typed(&format!("vm create many{batch} {} --count 1000 --no-wait", MACHINE.replace("tiny", "vast")));
    }
    desk.sign_in(&token);
    browser.keys("searchbox", "Find a machine", &format!("y19-999{ENTER}"));
    browser.sees("many19-999");
    let mut curl = Command::new("curl");
    curl.args(["-sf", "--noproxy", "*", "--oauth2-bearer", &token, "-w", "%{stderr}%{time_total}\n"]);
    let pages = curl.arg(format!("{}/vms?after=vm-[1-19000:38]", desk.address)).output().expect("curl runs");
    assert!(pages.status.success());
    let times: Vec<f64> =
        String::from_utf8_lossy(&pages.stderr).lines().map(|line| line.parse().expect("seconds")).collect();
    let (kilobytes, page) = (pages.stdout.len() / times.len() / 1000, 1000.0 * percentile(times, 99));

    browser.click("link", "Machines");
    let seen_after = |round: u32| {
        // The pause lets the page come to rest.
        browser.run(&format!(
            "window.seen = new Promise((done) => new MutationObserver(() => document.body.textContent.includes('round{round}x') \
             && done(Date.now())).observe(document.body, {{ subtree: true, childList: true, characterData: true }})); \
             return new Promise((done) => setTimeout(done, 1000))"
        ));
        let asked = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock").as_secs_f64();
        up.typed(&format!("vm set vm-1 --name round{round}x"));
        browser.run("return window.seen").as_f64().expect("a time") - 1000.0 * asked
    };
    let change = percentile((0..15).map(seen_after).collect(), 50);
    let killed = Instant::now();
    assert!(up.run(&["lab", "kill", "c1"]).status.success());
    up.typed("vm set vm-1 --name survivor");
    browser.sees("survivor");
    let again = killed.elapsed().as_secs_f64();
    let seen =
        format!("a page {page:.1} ms and {kilobytes} KB; a change {change:.0} ms; live again after {again:.1} s");
    if page <= 50.0 && kilobytes <= 100 && change <= 300.0 && again <= 5.0 {
        Seen::Reached(seen)
    } else {
        Seen::Missed(seen)
    }
}

fn percentile(mut values: Vec<f64>, percent: usize) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() * percent / 100]
}

/// Makes a tenant, an image and a network; returns the operator's sign-in link and the console's address.
fn prepare(up: &Up) -> (String, String) {
    let file = up.dir.join("disk.raw");
    fs::write(&file, vec![7; 1 << 20]).expect("the disk takes a file");
    up.typed("tenant create acme --vms 30000 --vcpus 30000 --memory unlimited --disk unlimited");
    up.ok(&["image", "import", &file.display().to_string(), "--name", "debian-13", "--format", "raw"]);
    up.typed("network create blue --range 10.0.0.0/16");
    up.typed("flavor create vast --vcpus 1 --memory 32TiB --disk 1GiB --weight 99");
    let link = up.typed("lab console")["link"].as_str().expect("a link").to_owned();
    let address = link.split_once("/login").expect("an address").0.to_owned();
    (link, address)
}

impl Desk {
    fn new() -> Option<Self> {
        Self::before(Up::begin())
    }

    fn before(up: Up) -> Option<Self> {
        let browser = Browser::start(&up.dir)?;
        let (link, address) = prepare(&up);
        Some(Self { browser, up, link, address })
    }

    fn user(&self, name: &str, role: &str) -> String {
        self.up.typed(&format!("user create {name} --role {role}"))["token"].as_str().expect("a token").into()
    }

    fn sign_in(&self, token: &str) {
        self.browser.open(&format!("{}/login", self.address));
        self.browser.keys("textbox", "Token", &format!("{token}{ENTER}"));
        self.browser.sees("Needs attention");
    }

    /// Unfolds a form, fills it in, and sends it.
    fn fill(&self, fold: &str, fields: &[(&str, &str)], button: &str) {
        self.browser.click(FOLD, fold);
        fields.iter().for_each(|(name, text)| self.browser.keys("textbox", name, text));
        self.browser.click("button", button);
    }

    fn a_member_makes_machines(&self) {
        let Self { browser, up, .. } = self;
        // 1. Sign in, without scripts.
        browser.allow_scripts(false);
        browser.open(&self.address);
        browser.keys("textbox", "Token", &format!("wrong{ENTER}"));
        browser.sees("This token is not valid");
        self.sign_in(&self.user("ann", "member"));
        browser.allow_scripts(true);
        // 2. Create a machine, by keyboard. What was typed outlives a refusal.
        browser.keys("link", "New machine", ENTER);
        browser.keys("textbox", "Name", &format!("web-{ENTER}"));
        browser.sees("Name is 'web-', but must be");
        assert_eq!(browser.property("textbox", "Name", "ariaInvalid"), "true");
        browser.keys("textbox", "Name", &format!("1{ENTER}"));
        browser.sees("web-1 running");
        // 3. Type on its console; a simulated guest echoes.
        browser.click("link", "Console");
        browser.sees("connected");
        browser.keys("textbox", "Terminal input", &format!("uname -a{ENTER}"));
        browser.sees("uname -a");
        browser.click("link", "web-1");
        browser.click("link", "Machines");
        browser.click("checkbox", "Select web-1");
        for name in ["web-2", "web-3", "db", "cache", "old"] {
            up.typed(&format!("vm create {name} {MACHINE} --wait"));
        }
        up.typed(&format!("vm create analytics {} --no-wait", MACHINE.replace("tiny", "vast")));
        browser.sees("analytics pending");
        assert_eq!(browser.property("checkbox", "Select web-1", "checked"), "true", "a tick outlives updates");
        // 4. Find one by its address.
        browser.keys("searchbox", "Find a machine", &format!("0.0.5{ENTER}"));
        browser.sees("Safe backup db running");
        assert!(!browser.text().contains("web-1"));
    }

    fn a_member_looks_after_them(&self) {
        let Self { browser, up, .. } = self;
        // 5. Stop five at once, without scripts, and see which refused.
        browser.allow_scripts(false);
        browser.click("link", "Machines");
        for name in ["web-2", "web-3", "db", "cache", "old"] {
            browser.keys("checkbox", &format!("Select {name}"), " ");
        }
        up.typed("vm delete old --wait");
        browser.keys("button", "Stop", ENTER);
        browser.sees("Machine old: vm 'vm-6' does not exist");
        browser.allow_scripts(true);
        browser.click("link", "Machines");
        ["web-2", "web-3", "db", "cache"].iter().for_each(|name| browser.sees(&format!("{name} stopped")));
        // 6. Learn why one does not start.
        browser.click("link", "Overview");
        browser.sees("Machine analytics cannot start yet: ");
        browser.sees("A smaller flavor may fit");
        // 7. Bring an earlier state back beside the present one.
        browser.click("link", "Machines");
        browser.click("link", "web-1");
        browser.click("button", "Back up web-1");
        browser.sees("ann backup create");
        browser.click("link", "Its backups");
        browser.click("link", "Restore as new");
        browser.click("button", "Create machine");
        browser.sees("web-1-restored running");
        assert_ne!(up.typed("vm show web-1-restored")["image"], "debian-13");
        self.fill("Delete", &[("Type web-1-restored to confirm", "web-1")], "Delete web-1-restored");
        browser.sees("Nothing was deleted");
        browser.keys("textbox", "Type web-1-restored to confirm", &format!("-restored{ENTER}"));
        browser.sees("Selected machines");
    }

    fn a_member_brings_an_image(&self) {
        let Self { browser, up, .. } = self;
        let (file, mut disk) = (up.dir.join("own.raw"), (0..5 << 20).map(|at| (at % 251) as u8).collect::<Vec<_>>());
        disk[510..512].copy_from_slice(&[0x55, 0xaa]);
        fs::write(&file, &disk).expect("the disk takes a file");
        browser.click("link", "Images");
        browser.click(FOLD, "Upload an image");
        browser.keys("button", "File", &file.display().to_string());
        browser.keys("textbox", "Name", &format!("own{ENTER}"));
        browser.sees("Uploaded own.");
        let link = browser.property("link", "Download own", "href");
        let made = up.typed("token create curl");
        for (range, part) in
            [("x", &disk[..]), ("1000000-3000000", &disk[1_000_000..=3_000_000]), ("-7", &disk[disk.len() - 7..])]
        {
            let mut curl = Command::new("curl");
            curl.args(["-sf", "--noproxy", "*", "--oauth2-bearer", made["token"].as_str().expect("a token"), &link]);
            assert!(curl.arg(format!("-Hrange: bytes={range}")).output().expect("curl runs").stdout == part, "{range}");
        }
        browser.click("link", "API");
        browser.sees("POST /v1/vms/{vm}/migration MigrateVm. Least role: operator.");
        assert!(up.typed("audit list --by ann --on web-1").to_string().contains("vm console"));
    }

    fn a_member_connects_them(&self) {
        let Self { browser, up, .. } = self;
        up.typed("floating-ip pool 203.0.113.10-203.0.113.20");
        up.typed("lb image debian-13");
        browser.click("link", "Security groups");
        self.fill("New security group", &[("Name", "default"), ("Rules", "icmp, tcp/443")], "Create security group");
        browser.click("button", "Remove icmp");
        browser.sees("default tcp/443");
        browser.click("link", "Floating IPs");
        self.fill("New floating IP", &[("Machine", "web-1")], "Create floating IP");
        browser.sees("203.0.113.10 web-1 tcp/443");
        browser.click("link", "Load balancers");
        self.fill("New load balancer", &[("Name", "shop"), ("Network", "blue")], "Create load balancer");
        self.fill("Add servers", &[("Machines", "web-1")], "Add");
        browser.sees("web-1 10.0.0.2");
        browser.click("link", "Networks");
        browser.click(FOLD, "New network");
        browser.keys("textbox", "Name", "half-typed");
        up.typed("network create green --range 10.1.0.0/24");
        browser.sees("green 10.1.0.0/24");
        assert_eq!(browser.property("textbox", "Name", "value"), "half-typed");
        browser.click("button", "Sign out");
        browser.sees("Sign in to Trefoil");
        assert!(!up.typed("token list").to_string().contains("session-"));
    }

    fn an_admin_pays_and_lets_in(&self) {
        let Self { browser, up, .. } = self;
        up.typed("invoice seller Example --currency EUR");
        up.typed("invoice close --now");
        self.sign_in(&self.user("bea", "admin"));
        // 8. See what a machine costs and why, and download the invoice.
        browser.click("link", "Bill");
        browser.click("link", "web-1");
        browser.sees("web-1 vm-1 running");
        let file = browser.property("link", "FOCUS of invoice-1", "href");
        let file = browser.run(&format!("return fetch('{file}').then((answer) => answer.text())"));
        assert_eq!(
            file.as_str().map(str::as_bytes),
            Some(&up.run(&["invoice", "show", "invoice-1", "--format", "focus"]).stdout[..])
        );
        // 9. Let a colleague look for a week, by keyboard.
        browser.keys("link", "Access", ENTER);
        browser.keys(FOLD, "New user", ENTER);
        browser.keys("combobox", "Access ends", "In a w");
        browser.keys("textbox", "User name", &format!("cat{ENTER}"));
        let token = browser.property("textbox", "Token of cat", "value");
        // The script has run when the page is live.
        browser.run("if (document.getElementById('live').textContent !== 'live') throw 'not live'");
        browser.reload();
        browser.sees("cat reader");
        assert!(!browser.text().contains("Token of cat"), "a token is shown once");
        self.sign_in(&token);
        browser.sees("cat, reader of acme");
        self.on_the_command_line("cat");
        browser.open(&self.address);
        let token = &up.typed("user list")["users"][2]["tokens"][0];
        assert_eq!(token["expires_at_millis"], token["created_at_millis"].as_u64().expect("a time") + 7 * 86_400_000);
        up.typed("user delete cat");
        browser.sees("Sign in to Trefoil");
    }

    fn an_operator_repairs(&self) {
        let Self { browser, up, .. } = self;
        browser.open(&self.link);
        browser.click("button", "Sign in");
        for (page, text) in [
            ("Images", "debian-13"),
            ("Tenants", "Change quota"),
            ("Settings", "vni-last"),
            ("Quorum", "States agree"),
            ("Machines", "lb-shop running"),
        ] {
            browser.click("link", page);
            browser.sees(text);
        }
        if let Some(file) = std::env::var_os("TREFOIL_PICTURE") {
            browser.run("return new Promise((done) => setTimeout(done, 1000))");
            fs::write(file, browser.picture()).expect("the disk takes a file");
        }
        // 10. Empty a host, and bring it back.
        let host = up.typed("vm show web-1")["node"].as_str().expect("a host").to_owned();
        browser.click("link", "Nodes");
        browser.click("link", &host);
        browser.click("button", &format!("Drain {host}"));
        browser.sees("No machines.");
        browser.click("button", &format!("Uncordon {host}"));
        browser.sees(&format!("Cordon {host}"));
        // 11. Find out who deleted a machine, and what it was.
        browser.click("link", "Activity");
        browser.keys("textbox", "Name or id", &format!("web-1-restored{ENTER}"));
        browser.sees("ann vm delete web-1-restored done desired state: − running; flavor: − tiny");
        // 12. See that a controller is gone. It is the one that served the page.
        browser.click("link", "Overview");
        browser.sees("Needs attention");
        assert!(up.run(&["lab", "kill", "c1"]).status.success());
        browser.sees("nothing is lost");
        browser.sees("trefoil quorum remove controller-1");
        assert!(up.run(&["lab", "kill", "c2"]).status.success());
        browser.sees("No majority of the controllers answers");
        assert_eq!(up.typed("alert list")["alerts"][0]["kind"], "no-quorum");
    }
}
