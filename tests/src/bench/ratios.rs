//! Derives the ratios that the project's targets name. Both sides of each ratio are from one run.

use serde::Serialize;

use super::{
    ETCD, ETCD_LEADER, ETCD_TLS, Results, TREFOIL,
    load::{Cell, Operation},
    profile::WRITERS,
    silent,
};

#[derive(Debug, Serialize)]
pub struct Ratio {
    pub what: String,
    pub seen: f64,
}

/// Returns the ratios whose two sides were measured.
pub fn of(results: &Results) -> Vec<Ratio> {
    let cell = |system: &str, operation, clients| {
        results.cells.iter().find(|cell| (&*cell.system, cell.operation, cell.clients) == (system, operation, clients))
    };
    let rate = |system, operation| cell(system, operation, WRITERS).map(Cell::throughput);
    let mut ratios = Vec::new();
    let mut add = |what: String, part: Option<f64>, whole: Option<f64>| {
        ratios.extend(part.zip(whole).map(|(part, whole)| Ratio { what, seen: part / whole }));
    };
    for operation in [Operation::Write, Operation::Read] {
        for peer in [ETCD, ETCD_TLS] {
            add(format!("{operation}s, {WRITERS} clients ÷ {peer}"), rate(TREFOIL, operation), rate(peer, operation));
        }
    }
    let single = |system, operation| cell(system, operation, 1).map(Cell::throughput);
    for operation in [Operation::Write, Operation::Read] {
        let (ours, theirs) = (single(TREFOIL, operation), single(ETCD_LEADER, operation));
        add(format!("{operation}s, one client ÷ {ETCD_LEADER}"), ours, theirs);
    }
    let write = Operation::Write;
    add(format!("writes, {WRITERS} clients ÷ {ETCD_LEADER}"), rate(TREFOIL, write), rate(ETCD_LEADER, write));
    for it in &results.transfers {
        add(format!("{} of {} MiB ÷ the stock tool", it.what, it.mib), Some(it.seconds), Some(it.stock_seconds));
    }
    if let Some(bill) = &results.bill {
        add("a bill's memory at ten times the archived lines".into(), Some(bill.mib[1]), Some(bill.mib[0]));
    }
    for (role, [few, many]) in
        results.idle.iter().flat_map(|it| [("leader", it.leader_core), ("follower", it.follower_core)])
    {
        add(format!("an idle {role}'s CPU at ten times the machines, with a receiver"), Some(many), Some(few));
    }
    let gap = |system| results.failover.iter().find(|it| it.system == system).map(|it| it.quantile(0.5));
    add("leader killed, until the next write: etcd's median ÷ ours".into(), gap(ETCD), gap(TREFOIL));
    let silence = |system| results.silent.iter().find(|it| it.system == system).map(|it| it.quantile(0.5));
    for (ours, peer) in [(TREFOIL, ETCD), (TREFOIL, silent::ETCD_EQUAL), (silent::TREFOIL_SLOW, silent::ETCD_SLOW)] {
        add(format!("leader silent, until the next write ÷ {peer}"), silence(ours), silence(peer));
    }
    let memory = |system| results.memory.iter().find(|it| it.system == system).map(|it| it.resident_mib);
    add("a member's memory after the run ÷ etcd's".into(), memory(TREFOIL), memory(ETCD));
    if let Some(growth) = &results.growth {
        let (busy, quiet) = (growth.forecasting.busy_p99_millis, growth.forecasting.quiet_p99_millis);
        add("writes' p99 with forecasts ÷ without".into(), Some(busy), Some(quiet));
        let writes = rate(ETCD, Operation::Write);
        add("machines reported as running ÷ etcd's writes".into(), Some(growth.ran_per_second), writes);
        add("machines placed ÷ etcd's writes".into(), Some(growth.placed_per_second), writes);
        let read_millis = cell(ETCD, Operation::Read, 1).map(|cell| cell.p50_micros as f64 / 1000.0);
        let page_millis = growth.lists.first().map(|lists| lists.page_millis.p50);
        add("a page of 100, p50 ÷ etcd's single read".into(), page_millis, read_millis);
        let brief_millis = growth.lists.first().map(|lists| lists.brief_page_millis.p50);
        add("a brief page of 100, p50 ÷ etcd's single read".into(), brief_millis, read_millis);
        for [leader, follower] in growth.listening.as_chunks().0 {
            let what = format!("the leader's CPU at {} beats/s ÷ a follower's", leader.asked_per_second);
            add(what, Some(leader.core), Some(follower.core));
        }
    }
    for it in &results.tenant {
        let figures =
            [("a list's time", it.list_millis), ("a list's bytes", it.list_bytes), ("a change", it.change_millis)];
        for (what, [few, many]) in figures {
            let things = format!("{:?}", it.things).to_lowercase();
            add(format!("{what}, {} {things} ÷ {}", it.count[1], it.count[0]), Some(many), Some(few));
        }
    }
    ratios
}
