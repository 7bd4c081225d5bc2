//! Tests security groups: which traffic reaches a guest, and that it stops when the rule is removed.

use model::{Outside, Rule, SecurityGroupId, Sender, assignment::DesiredNetwork};

use super::hosts::{Guest, lab};
use crate::network::{Network, contract::desired};

const GROUP: SecurityGroupId = SecurityGroupId(4);

fn rule(traffic: &str, from: Sender) -> Rule {
    Rule { traffic: traffic.parse().expect("a kind of traffic"), from }
}

/// Returns a network in which machine 10.0.0.11 allows exactly these rules, and the other machines allow nothing.
fn closed(rules: &[Rule], members: &[u8], lasts: &[u8]) -> [DesiredNetwork; 1] {
    let mut desired = DesiredNetwork { outside: Outside::Nat, ..desired(7, lasts, &[]) };
    desired.nics.iter_mut().for_each(|lease| lease.lets_in.clear());
    desired.nics[0].lets_in = rules.to_vec();
    desired.groups = [(GROUP, members.iter().map(|last| [10, 0, 0, *last].into()).collect())].into();
    [desired]
}

impl Guest<'_> {
    pub fn opens(&self, last: u8, port: u16) -> bool {
        self.opens_within(last, port, 30)
    }

    pub fn cannot_open(&self, last: u8, port: u16) -> bool {
        !self.opens_within(last, port, 2)
    }

    fn opens_within(&self, last: u8, port: u16, seconds: u32) -> bool {
        self.does(&format!("timeout {seconds} bash -c ': </dev/tcp/10.0.0.{last}/{port}'"))
    }

    /// Starts an echo server on this port.
    pub fn serves(&self, port: u16) {
        let note = format!("echo $! >>/run/{}.served", self.name());
        assert!(self.does(&format!("sh -c 'busybox nc -ll -p {port} -e cat </dev/null >/dev/null 2>&1 & {note}'")));
        self.does(&format!("sh -c 'until timeout 1 bash -c \": </dev/tcp/127.0.0.1/{port}\"; do :; done'"));
    }
}

/// An open TCP connection that sends one line on request.
struct Talk<'a> {
    guest: &'a Guest<'a>,
    file: String,
}

impl<'a> Talk<'a> {
    fn begin(guest: &'a Guest<'a>, last: u8, port: u16) -> Self {
        let file = format!("/run/talk{}{last}{port}", guest.mac().replace(':', ""));
        // Sends each line of the input FIFO, and appends the echo to the output file, until the FIFO is closed.
        let talk = format!(
            "exec 3<>/dev/tcp/10.0.0.{last}/{port}; while read line; do echo $line >&3; read -t 30 -u 3 got && echo $got >>{file}.out; done <{file}.in"
        );
        assert!(guest.does(&format!("sh -c 'rm -f {file}.*; mkfifo {file}.in; touch {file}.out'")));
        assert!(guest.does(&format!("sh -c 'bash -c \"{}\" </dev/null >/dev/null 2>&1 &'", talk.replace('$', "\\$"))));
        assert!(guest.does(&format!("sh -c 'sleep 1000 >{file}.in & echo $! >{file}.pid'")));
        Self { guest, file }
    }

    /// Waits long, because TCP pauses for seconds before it sends again what a rule has dropped.
    fn is_answered(&self) -> bool {
        self.is_answered_within(300)
    }

    fn is_cut(&self) -> bool {
        !self.is_answered_within(25)
    }

    fn is_answered_within(&self, tenths: u32) -> bool {
        let file = &self.file;
        self.guest.does(&format!(
            "sh -c 'before=$(wc -l <{file}.out); echo hello >{file}.in; i=0; \
             while [ $i -lt {tenths} ] && [ $(wc -l <{file}.out) = $before ]; do sleep 0.1; i=$((i+1)); done; \
             [ $(wc -l <{file}.out) -gt $before ]'"
        ))
    }
}

impl Drop for Talk<'_> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.guest.does(&format!("sh -c 'kill $(cat {0}.pid); rm -f {0}.*'", self.file));
        }
    }
}

#[test]
fn a_guest_lets_in_what_its_groups_say_and_the_replies_to_what_it_began() {
    let Some([one, _two]) = lab() else { return };
    let lasts = [11, 12, 13];
    one.ensure(&closed(&[], &[], &lasts));
    let [server, friend, stranger] = lasts.map(|last| Guest::plug(&one, 7, last));
    for guest in [&server, &friend, &stranger] {
        assert!(!guest.lease().is_empty() && guest.reaches(1), "addresses and the gateway are always there");
    }
    server.serves(80);
    server.serves(81);
    friend.serves(80);
    assert!(friend.cannot_open(11, 80) && friend.misses(11), "nothing by default");

    let from_group = rule("tcp/80", Sender::Group(GROUP));
    let open = closed(&[from_group, rule("icmp", Sender::Anyone)], &[12], &lasts);
    one.ensure(&open);
    assert_eq!(one.complete(&open), [(7, true)]);
    assert!(friend.opens(11, 80) && friend.cannot_open(11, 81));
    assert!(stranger.cannot_open(11, 80) && stranger.reaches(11));
    assert!(server.cannot_open(12, 80), "the friend lets nothing in");
    // The traffic is also blocked when routed through the gateway.
    assert!(stranger.does("ip route add 10.0.0.11/32 via 10.0.0.1"));
    // The reply would be dropped anyway, so the server counts what arrives.
    assert!(server.does("nft 'table ip t { chain c { type filter hook input priority 0; tcp dport 82 counter; }; }'"));
    assert!(stranger.cannot_open(11, 82) && server.does("sh -c 'nft list table ip t | grep \"packets 0 \"'"));
    stranger.does("ip route delete 10.0.0.11/32");

    // The stranger joins the group. The friend's open connection ends when the friend leaves the group.
    let talk = Talk::begin(&friend, 11, 80);
    assert!(talk.is_answered());
    one.ensure(&closed(&[from_group], &[12, 13], &lasts));
    assert!(stranger.opens(11, 80) && talk.is_answered(), "a connection outlives a change");
    one.ensure(&closed(&[from_group], &[13], &lasts));
    assert!(talk.is_cut() && friend.cannot_open(11, 80));
    one.ensure(&closed(&[rule("all", Sender::range("10.0.0.12").expect("an address"))], &[], &lasts));
    assert!(friend.opens(11, 81) && stranger.cannot_open(11, 81));
    drop(talk);

    let mut all = closed(&[rule("all", Sender::Anyone)], &[], &lasts);
    all[0].nics[1].lets_in = all[0].nics[0].lets_in.clone();
    one.ensure(&all);
    let talk = Talk::begin(&server, 12, 80);
    assert!(talk.is_answered());
    all[0].nics[0].lets_in.clear();
    one.ensure(&all);
    assert!(talk.is_answered() && friend.cannot_open(11, 81), "what the guest began goes on");
    drop(talk);
    one.remove(&[7]);
    drop((server, friend, stranger));
    one.is_as_new();
}

#[test]
fn what_a_guest_has_begun_goes_on_when_it_comes_while_it_runs() {
    let Some([one, _two]) = lab() else { return };
    let [mut desired] = closed(&[rule("tcp/80", Sender::Anyone)], &[], &[11, 12]);
    one.ensure(std::slice::from_ref(&desired));
    let (server, guest) = (Guest::plug(&one, 7, 11), Guest::plug(&one, 7, 12));
    assert!(!server.lease().is_empty() && !guest.lease().is_empty());
    server.serves(80);
    let talk = Talk::begin(&guest, 11, 80);
    assert!(talk.is_answered());
    // Simulates a migration: the guest's next host knows nothing of the connection.
    let forget = "nft delete table bridge trefoil_test";
    one.shell(forget);
    one.ensure(std::slice::from_ref(&desired));
    assert!(talk.is_cut(), "a guest that was not moved began it under other rules");
    one.shell(forget);
    desired.nics[1].arriving = true;
    one.ensure(std::slice::from_ref(&desired));
    assert!(talk.is_answered());
    desired.nics[1].arriving = false;
    assert_eq!(one.complete(std::slice::from_ref(&desired)), [(7, true)]);
    drop(talk);
    one.remove(&[7]);
    drop((server, guest));
    one.is_as_new();
}

#[test]
fn a_member_more_or_less_is_one_element() {
    let Some([one]) = lab() else { return };
    let with = |members: &[u8]| closed(&[rule("icmp", Sender::Group(GROUP))], members, &[11]);
    let local = one.underlay;
    let agent = std::sync::Arc::new(one.run(move || super::open(local)));
    let members_after = |members: &[u8]| {
        let (agent, networks) = (agent.clone(), with(members));
        one.run(async move || {
            agent.ensure(&networks[0], local).await.expect("the network");
            assert!(agent.observed(&networks).await.expect("a look")[0].complete);
        });
        assert_eq!(one.complete(&with(members)), [(7, true)]);
        let set = one.shell("nft list set bridge trefoil_test group4_7_4_256");
        [12, 13, 99].map(|last| set.contains(&format!("10.0.0.{last}")))
    };
    assert_eq!(members_after(&[12]), [true, false, false]);
    one.shell("nft add element bridge trefoil_test group4_7_4_256 { 10.0.0.99 }");
    assert_eq!(members_after(&[13]), [false, true, true], "the set was not filled anew");
    one.shell("nft delete table bridge trefoil_test");
    assert_eq!(members_after(&[12, 13]), [true, true, false], "what the agent remembers was wrong");
    // A full set swaps a member, is filled anew, grows and shrinks.
    for (members, is_remembered) in [(0..256, true), (1..257, true), (2..258, false), (1..258, true), (0..2, true)] {
        let (agent, mut networks) = (agent.clone(), with(&[]));
        networks[0].groups.insert(GROUP, members.map(|number| (0x0a01_0000 + number).into()).collect());
        let desired = networks[0].clone();
        match is_remembered {
            true => one.run(async move || agent.ensure(&desired, local).await.expect("the network")),
            false => one.ensure(&networks),
        }
        assert_eq!(one.complete(&networks), [(7, true)]);
    }
}
