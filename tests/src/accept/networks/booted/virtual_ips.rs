//! Debian's keepalived in two real guests shares a virtual IP, while a third guest pings it ten times a second.

use super::*;

const VIRTUAL: &str = "10.0.0.254";
const TAKEOVERS: usize = 20;
/// Three advertisements of a second, and the skew of priority 100 (RFC 3768).
const VRRP_SECONDS: f64 = 3.0 + (256.0 - 100.0) / 256.0;
/// Returns when keepalived listens, because VRRP's time counts only from then.
const START: &str = "cat >/tmp/vrrp.conf <<END
vrrp_instance api {
  state BACKUP
  nopreempt
  interface eth0
  virtual_router_id 51
  priority 100
  virtual_ipaddress {
    10.0.0.254/24
  }
}
END
chmod 644 /tmp/vrrp.conf; rm -f /run/keepalived.pid /run/vrrp.pid /tmp/vrrp.log
setsid /usr/sbin/keepalived --vrrp -n -l -f /tmp/vrrp.conf </dev/null >/tmp/vrrp.log 2>&1 &
for try in $(seq 100); do grep -q 'BACKUP STATE' /tmp/vrrp.log && break; usleep 200000; done";
/// Ends keepalived without its farewell, so that the other guest has to notice the silence.
const CRASH: &str = "killall -STOP keepalived; killall -KILL keepalived; ip address del 10.0.0.254/24 dev eth0";
const PING: &str =
    "sh -c 'ping -i 0.1 api | while read line; do read now rest </proc/uptime; echo $now >>/tmp/answers; done'";
/// Prints the longest pause since the last call, once answers come again.
const PAUSE: &str = "n=$(wc -l </tmp/answers); until [ $(wc -l </tmp/answers) -gt $((n + 10)) ]; do usleep 300000; done
awk -v from=$(cat /tmp/read || echo 0) 'NR > from && NR > 1 && $1 - last > most { most = $1 - last } { last = $1 }
  END { print most; print NR >\"/tmp/read\" }' /tmp/answers";

/// A guest that is reached without any controller.
struct Guest<'a> {
    lab: &'a Lab,
    host: String,
    url: String,
}

impl<'a> Guest<'a> {
    fn find(lab: &'a Lab, name: &str) -> Self {
        let vm = lab.ask(&format!("vm show {name}"));
        let url = format!("http://{}/cgi-bin/sh", vm["nics"][0]["ip"].as_str().expect("an address"));
        Self { lab, host: vm["node"].as_str().expect("a host").into(), url }
    }

    fn runs(&self, script: &str) -> String {
        until("a guest answers", BOOT, || Ok(self.lab.cloud.http(&self.host, "net-1", &self.url, Some(script), ANSWER)))
            .unwrap()
    }

    fn pause(&self) -> f64 {
        let said = self.runs(PAUSE);
        said.lines().find_map(|line| line.parse().ok()).unwrap_or_else(|| panic!("no pause in '{said}'"))
    }
}

/// Waits until exactly one has the address, and returns which.
fn master(pair: &[Guest; 2]) -> usize {
    let has_it = |guest: &Guest| guest.runs("ip address show eth0").contains(VIRTUAL);
    let only = || match pair.each_ref().map(has_it) {
        [true, false] => Some(0),
        [false, true] => Some(1),
        _ => None,
    };
    until("one guest is master", ANSWER, || Ok(only())).unwrap()
}

fn take_over(pair: &[Guest; 2], client: &Guest) -> Vec<f64> {
    let first = master(pair);
    client.pause();
    let once = |round: usize| {
        let old = &pair[(first + round) % 2];
        old.runs(CRASH);
        let pause = client.pause();
        old.runs(START);
        assert_eq!(master(pair), (first + round + 1) % 2);
        pause
    };
    (0..TAKEOVERS).map(once).collect()
}

pub fn keepalived() -> Seen {
    let lab = Lab::with(&[]);
    let image = build_image(&["--keepalived"]).unwrap();
    lab.cloud.run(&["image", "import", &image, "--name", "vrrp", "--tenant", "acme"]).unwrap();
    lab.ask("security-group create masters --in icmp");
    lab.ask("virtual-ip create api --network blue --for group:masters");
    let options = "--image vrrp --flavor tiny --network blue --anti-affinity-group all --wait";
    for (name, group) in [("one", "masters"), ("two", "masters"), ("client", "web")] {
        lab.ask(&format!("vm create {name} {options} --security-group {group}"));
    }
    let find_pair = || ["one", "two"].map(|name| Guest::find(&lab, name));
    let (pair, client) = (find_pair(), Guest::find(&lab, "client"));
    pair.iter().for_each(|guest| drop(guest.runs(START)));
    let name = ["one", "two"][master(&pair)];
    lab.runs("client", "touch /tmp/answers");
    lab.starts("client", PING);
    client.pause();
    lab.ask(&format!("snapshot create {name} before --wait"));
    let snapshot = client.pause();
    let mut pauses = take_over(&pair, &client);
    ["c1", "c2", "c3"].iter().for_each(|it| drop(lab.cloud.run(&["lab", "kill", it]).unwrap()));
    pauses.extend(take_over(&pair, &client));
    let in_time = |all: &[f64]| all.iter().filter(|it| **it <= VRRP_SECONDS + 1.0).count();
    let (with, without) = pauses.split_at(TAKEOVERS);
    let (shortest, longest) = pauses.iter().fold((f64::MAX, 0.0), |(low, high), it| (it.min(low), it.max(high)));
    figure(
        in_time(&pauses) == pauses.len(),
        format!(
            "{} of {TAKEOVERS}, and {} of {TAKEOVERS} without controllers; silent for {shortest:.1} to {longest:.1} s; \
             {snapshot:.1} s in a snapshot of the master",
            in_time(with),
            in_time(without)
        ),
    )
}
