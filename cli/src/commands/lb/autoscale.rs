//! `trefoil lb autoscale`: a client of the public API that creates and deletes servers according to their load.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use api::{
    client::new_request_id,
    error::ApiError,
    proto::{Balancer, BalancerServerRequest, GetVmRequest, GrowBalancerRequest, NamedRef, Vm},
    scaling::{Ask, Judge, Load, Picture, Seen},
};

use serde_json::json;

use super::millis;
use crate::context::{Context, all_pages, read};

/// Number of times that a load balancer is polled per window.
const LOOKS: u32 = 10;

/// A sample of a machine: when it was read, and the CPU time in milliseconds.
type Sample = (Instant, u64);
/// Time span over which CPU load is measured. Hosts report CPU time only every few seconds.
const SPAN: Duration = Duration::from_secs(10);

/// Runs until it is stopped. A request that is refused or not answered is retried after the next poll.
///
/// # Errors
/// When nothing can be printed any more.
pub async fn run(window: Duration, grace: Duration, context: &Context) -> Result<(), ApiError> {
    for (field, time) in [("window", window), ("grace", grace)] {
        if !(1..=86_400).contains(&time.as_secs()) {
            return Err(ApiError::invalid(format!("{field} is '{time:?}', but must be from a second to a day")));
        }
    }
    let began = Instant::now();
    let pause = format!("{:.1} s", (window / LOOKS).as_secs_f64());
    context.print(&json!({ "looks_every": pause }), || format!("looks every {pause} at load balancers that scale"))?;
    let mut judges: BTreeMap<String, Judge> = BTreeMap::new();
    let mut samples: BTreeMap<String, VecDeque<Sample>> = BTreeMap::new();
    loop {
        match look(context, &mut samples).await {
            Ok(seen) => {
                judges.retain(|id, _| seen.iter().any(|(lb, _)| lb.id == *id));
                for (lb, picture) in seen {
                    let judge =
                        judges.entry(lb.id.clone()).or_insert_with(|| Judge::new(millis(window), millis(grace)));
                    if let Some(ask) = judge.judge(millis(began.elapsed()), &picture) {
                        let refused = carry_out(context, &lb, &ask).await.err().map(|error| error.to_string());
                        tell(context, &lb, &ask, refused)?;
                    }
                }
            }
            Err(error) => {
                let text = error.to_string();
                context.print(&json!({ "error": text }), || format!("the cloud cannot be seen: {text}"))?;
            }
        }
        tokio::time::sleep(window / LOOKS).await;
    }
}

/// Prints the scaling request, and the error if the cloud refused it.
fn tell(context: &Context, lb: &Balancer, ask: &Ask, refused: Option<String>) -> Result<(), ApiError> {
    let (told, mut shown) = match ask {
        Ask::Grow(by) => (format!("{by} more"), json!({ "add": by })),
        Ask::Remove(vm) => (format!("without {vm}"), json!({ "remove": vm })),
        Ask::GiveUp(vm) => {
            (format!("without {vm}, which never passed its check"), json!({ "remove": vm, "failed": true }))
        }
    };
    (shown["lb"], shown["refused"]) = (json!(lb.id), json!(refused));
    let why = refused.map(|why| format!(", but {why}")).unwrap_or_default();
    context.print(&shown, || format!("{}: {told}{why}", lb.name))
}

/// Returns each load balancer that scales, with what is known of its servers.
async fn look(
    context: &Context,
    samples: &mut BTreeMap<String, VecDeque<Sample>>,
) -> Result<Vec<(Balancer, Picture)>, ApiError> {
    let listed = all_pages(async |after| {
        let page = read!(context, list_balancers, context.page(after))?;
        Ok((page.balancers, page.next))
    })
    .await?;
    let (mut seen, began) = (Vec::new(), Instant::now());
    for listed in listed.into_iter().filter(|lb| lb.scaling.is_some()) {
        let body = NamedRef { tenant: listed.tenant.clone(), name: listed.id.clone(), stale: false };
        // Skip a load balancer that cannot be read, so that it does not hold up the others.
        let Ok(lb) = read!(context, get_balancer, body) else { continue };
        let Some(scaling) = &lb.scaling else { continue };
        let mut servers = Vec::new();
        for server in &lb.servers {
            let body = GetVmRequest { tenant: lb.tenant.clone(), vm: server.vm.clone(), stale: true };
            let vm =
                if scaling.connections == 0 && server.state == "in" { read!(context, get_vm, body).ok() } else { None };
            servers.push(Seen {
                name: server.vm.clone(),
                made: server.made,
                state: server.state.clone(),
                cpu_permille: vm.and_then(|vm| load(&vm, samples)),
                connections: server.connections,
            });
        }
        let (target, halted) = (Load::of(scaling.cpu_percent, scaling.connections), !scaling.halted.is_empty());
        let picture = Picture { min: scaling.min.into(), max: scaling.max.into(), target, halted, servers };
        seen.push((lb, picture));
    }
    samples.retain(|_, samples| samples.back().is_some_and(|(at, _)| *at >= began));
    Ok(seen)
}

/// Returns the machine's CPU usage over the last `SPAN`, in per mille.
fn load(vm: &Vm, samples: &mut BTreeMap<String, VecDeque<Sample>>) -> Option<u64> {
    let used = vm.usage.as_ref()?.cpu_time_millis;
    let samples = samples.entry(vm.id.clone()).or_default();
    // The CPU time counter restarts after a reboot.
    if samples.back().is_some_and(|(_, before)| *before > used) {
        samples.clear();
    }
    samples.push_back((Instant::now(), used));
    while samples.get(1).is_some_and(|(at, _)| at.elapsed() >= SPAN) {
        samples.pop_front();
    }
    let (at, before) = samples.front().filter(|(at, _)| at.elapsed() >= SPAN)?;
    let elapsed = u64::try_from(at.elapsed().as_millis()).ok()?;
    let permille = (used - before).saturating_mul(1000) / (elapsed * vm.vcpus.max(1));
    Some(permille.min(1000))
}

async fn carry_out(context: &Context, lb: &Balancer, ask: &Ask) -> Result<(), ApiError> {
    let (tenant, name) = (lb.tenant.clone(), lb.id.clone());
    match ask {
        Ask::Grow(by) => {
            let present = lb.servers.iter().filter(|server| server.state != "leaving").count();
            let (present, by) = (u32::try_from(present).unwrap_or(u32::MAX), u32::try_from(*by).unwrap_or(u32::MAX));
            let body = GrowBalancerRequest { tenant, name, present, by };
            context
                .client
                .mutate(new_request_id(), body, async |mut stub, body| stub.grow_balancer(body).await)
                .await?;
        }
        Ask::Remove(vm) | Ask::GiveUp(vm) => {
            let failed = matches!(ask, Ask::GiveUp(_));
            let body = BalancerServerRequest { tenant, name, vms: vec![vm.clone()], weight: 0, now: failed, failed };
            context
                .client
                .mutate(new_request_id(), body, async |mut stub, body| stub.leave_balancer(body).await)
                .await?;
        }
    }
    Ok(())
}
