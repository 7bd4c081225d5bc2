//! A cloud that nobody watches: its messages, updates, drills and moves by load.

use std::{
    collections::{BTreeMap, BTreeSet},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use futures::FutureExt;
use testkit::{
    cluster::{Options, binary},
    test_cloud::{TestCloud, until},
};
use tokio::time::sleep;

use super::{Line, Seen, judged};
use crate::receivers::Receivers;

const OPS: &str = "ops@example.org";

pub fn lines() -> Vec<Line> {
    let line = |what, bar, attempt| Line { what, bar, attempt };
    vec![
        line("a host with 200 machines loses power", "a mail within 20 s; at most 3 in all", || {
            power_loss().boxed_local()
        }),
        line(
            "200 alerts, 50 killed leaders, a receiver that is often away",
            "0 lost; each repeat has its first id",
            || killed_leaders(50).boxed_local(),
        ),
        line("20,000 machines at rest", "no log entry; at most 2 % of a core more", || {
            super::everyday::stats::scale::with_a_receiver().boxed_local()
        }),
        line(
            "three hosts with controller, monitor and OSD are updated under a guest that writes",
            "0 guests restarted; 0 failed calls; no write waits over 10 s; no noout left",
            || installed("update").boxed_local(),
        ),
        line("a controller or an OSD elsewhere is down", "0 reboots, and the reason", || {
            installed("refusals").boxed_local()
        }),
        line(
            "each live drill, with its client killed halfway",
            "a verdict and a mail; the cloud heals by itself",
            || installed("drills").boxed_local(),
        ),
        line(
            "a host loses power with its OSD and monitor",
            "with the manual's settings, other guests stall for 15 s at most",
            || installed("stall").boxed_local(),
        ),
        line(
            "20 power cuts, until a VM runs elsewhere: of a server with an OSD and a monitor ÷ of one without",
            "median at most 1.3, worst at most 1.8",
            || installed("failovers").boxed_local(),
        ),
        line(
            "ten cuts of the management link alone, also with another server down",
            "no living OSD is marked down",
            || installed("management").boxed_local(),
        ),
        line(
            "a host is powered off cleanly",
            "its guest in Ceph runs elsewhere within 30 s, and a mail is sent",
            || installed("poweroff").boxed_local(),
        ),
        line(
            "all three servers are powered off cleanly, 0, 10 and 60 s apart, and on again",
            "the same guests run, with every flushed write",
            || installed("blackout").boxed_local(),
        ),
        line(
            "one command switches three servers with Ceph off, also with one dead; then power returns",
            "each guest shuts down cleanly; exactly those that ran run again",
            || installed("room").boxed_local(),
        ),
        line(
            "the console of three servers in a browser, behind one name with TLS",
            "serial console, files of a backup, Ceph's page, dead controllers, a rollout with checks, a reboot, a drill and an update",
            || async { super::console::on_servers() }.boxed_local(),
        ),
        line("real guests on a crowded host", "a move within 6 minutes", || installed("load").boxed_local()),
    ]
}

async fn installed(story: &str) -> Seen {
    let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/src/accept/unattended/installed.sh"));
    script.arg(story).env("TREFOIL_BIN", binary().expect("the program is built")).stderr(Stdio::inherit());
    let ended = script.output().expect("the script runs");
    let said = String::from_utf8_lossy(&ended.stdout).lines().last().unwrap_or("see above").to_owned();
    if ended.status.code() == Some(3) { Seen::Skipped(said) } else { judged(ended.status.success(), said) }
}

async fn power_loss() -> Seen {
    let options =
        Options { controllers: 3, agents: 1, offer: Some((256, 256 << 30)), isolated: false, snapshot_every: None };
    let (mut cloud, servers) =
        (TestCloud::of(options).await.add_image_and_network().await, Receivers::start("127.0.0.1", &[]).unwrap());
    cloud.typed("vm create web --image disk --flavor tiny --network blue --count 200 --wait");
    cloud.typed(&format!("receiver create ops {}", servers.mail(OPS)));
    cloud.cluster.cut_power(0).unwrap();
    let cut = Instant::now();
    until("a mail has the machines", async || servers.find(OPS, "vm-lost (200)")).await;
    let seconds = cut.elapsed().as_secs_f64();
    // Warnings that follow are sent after two minutes, and the end after one.
    sleep(Duration::from_secs(130)).await;
    cloud.cluster.restart_agent(0).unwrap();
    sleep(Duration::from_secs(90)).await;
    until("a mail says that it is over", async || servers.find(OPS, "Resolved: vm-lost (200)")).await;
    cloud.stop().await;
    let mails = servers.got(OPS).len();
    judged(seconds <= 20.0 && mails <= 3, format!("after {seconds:.1} s; {mails} mails"))
}

/// Each round makes four machines that fit on no host, and kills the leader.
pub async fn killed_leaders(rounds: u64) -> Seen {
    let (mut cloud, servers) =
        (TestCloud::with_image_and_network(1).await, Receivers::start("127.0.0.1", &[]).unwrap());
    cloud.typed("setting set alert-wait-millis 1000");
    cloud.typed(&format!("receiver create hook {}", servers.webhook("/hook")));
    for round in 0..rounds {
        servers.set_away(round % 3 == 0);
        cloud.typed(&format!(
            "vm create r{round} --image disk --flavor tiny --network blue --node-label none --count 4"
        ));
        // The kills fall on every step, from the first look to the record of the delivery.
        sleep(Duration::from_millis(round * 677 % 3000)).await;
        let leader = cloud.leader().await;
        cloud.cluster.kill(leader).unwrap();
        cloud.cluster.restart(leader).unwrap();
    }
    servers.set_away(false);
    let told = testkit::cloud::until("all are told", Duration::from_mins(8), || {
        cloud.typed("parameter set time passes");
        let mut ids: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for message in servers.got("/hook") {
            for alert in message["data"]["firing"].as_array().unwrap().iter().filter(|it| it["kind"] == "vm-waiting") {
                ids.entry(alert["id"].to_string()).or_default().insert(message["id"].to_string());
            }
        }
        Ok((ids.len() as u64 == 4 * rounds).then_some(ids))
    });
    cloud.stop().await;
    let (told, messages) = (told.unwrap(), servers.got("/hook").len());
    let twice = told.values().filter(|ids| ids.len() > 1).count();
    judged(twice == 0, format!("all {} in {messages} messages; {twice} under two ids", told.len()))
}
