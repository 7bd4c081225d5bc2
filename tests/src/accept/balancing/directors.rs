//! A pair of real directors, of which one is stopped and the other then hangs, while their hosts stay up.

use std::time::Instant;

use anyhow::{Context, ensure};
use testkit::{
    cloud::{CHANGE, rows, until},
    shop::{Shop, only_on},
};

use super::{Measured, in_director};

const FLOATING: &str = "10.77.200.2";

pub(super) fn follow(shop: &Shop) -> Measured {
    only_on(&shop.cloud, "h2 h3")?;
    shop.ask("lb create twin --network blue --pair --port 80:80 --forwarding nat")?;
    shop.ask("lb add twin web-1")?;
    let is_well = || {
        until("the list says that both directors serve", 3 * CHANGE, || {
            let lb = rows(shop.ask("lb list")?, "balancers")?.into_iter().find(|lb| lb["name"] == "twin");
            let lb = lb.context("it is not listed")?;
            ensure!(lb["health"]["state"] == "ok" && lb["health"]["reason"] == "1 of 1 servers in", "{lb}");
            Ok(Some(lb))
        })
    };
    let directors = rows(is_well()?, "directors")?;
    shop.ask(&format!("floating-ip pool {FLOATING}"))?;
    // The leader prefers the director that was first reported running.
    let created = shop.ask("floating-ip create --vm twin")?;
    let name = created["vm"].as_str().context("the floating IP leads to no machine")?;
    let preferred = directors.iter().position(|it| it["vm"] == name).context("it leads to no director")?;
    let other = 1 - preferred;
    let at = |director: usize| {
        let (began, wanted) = (Instant::now(), &directors[director]);
        until(&format!("floating IP and name lead to {}", wanted["vm"]), CHANGE, || {
            let listed = rows(shop.ask("floating-ip list")?, "floating_ips")?;
            ensure!(listed.iter().any(|ip| ip["address"] == FLOATING && ip["vm"] == wanted["vm"]), "{listed:?}");
            shop.cloud.run(&["lab", "exec", "h1", "curl", "-sSf", "-m", "1", FLOATING])?;
            let found = shop.says(1, "nslookup lb-twin.blue.internal || true")?;
            ensure!(found.split_whitespace().any(|word| wanted["address"] == word), "{found}");
            Ok(Some(began.elapsed().as_secs_f64()))
        })
    };
    shop.ask(&format!("vm stop {name} --grace 0s"))?;
    let stopped = at(other)?;
    let shown = shop.ask("lb show twin")?;
    ensure!(shown["status"] == "degraded", "{shown}");
    shop.ask(&format!("vm start {name}"))?;
    is_well()?;

    shop.ask("setting set director-silence-millis 40000")?;
    in_director(shop, &directors[other], "killall -STOP director")?;
    let (began, hung) = (Instant::now(), at(preferred)?);
    is_well()?;
    let back = began.elapsed().as_secs_f64();
    for line in
        ["setting set director-silence-millis 120000", &format!("floating-ip delete {FLOATING}"), "lb delete twin"]
    {
        shop.ask(line)?;
    }
    only_on(&shop.cloud, "h1 h2")?;
    let seen = format!("stopped: {stopped:.1} s; hung: {hung:.1} s, and it serves again after {back:.0} s");
    Ok((stopped.max(hung) <= 30.0, seen))
}
