//! A load balancer grows while its leaders are killed: real controllers, simulated hosts.

use std::{collections::BTreeSet, time::Duration};

use api::{
    client::new_request_id,
    proto::{GrowBalancerRequest, Vm},
};
use serde_json::Value;

use crate::{
    accept::Seen,
    stage::{Stage, Stub, TENANT, until},
};

/// Adds one server `growths` times, and kills the leader each time. The kill rotates through four moments: during the request,
/// after its answer, once the machine has a host, and once it runs.
pub async fn under_kills(growths: u32) -> Seen {
    let mut stage = Stage::furnished(3).await;
    for line in [
        "tenant set-quota acme --vms unlimited --vcpus unlimited --memory unlimited --disk unlimited",
        "lb image disk",
        "lb create shop --network blue",
        "lb scale shop --max 250 --image disk",
    ] {
        stage.trefoil_ok(&line.split(' ').collect::<Vec<_>>());
    }
    stage.vm_is("lb-shop", "running").await;
    for present in 0..growths {
        let leader = until("a leader", async || stage.cluster.leader().await.ok_or_else(String::new)).await;
        // Two scalers ask at once.
        let scalers = [(); 2].map(|()| {
            let (client, id) = (stage.client.clone(), new_request_id());
            let body = GrowBalancerRequest { tenant: TENANT.into(), name: "shop".into(), present, by: 1 };
            let call = |mut stub: Stub, request| async move { stub.grow_balancer(request).await };
            async move { client.mutate(id, body, call).await }
        });
        let kill = async {
            let reached: fn(&Vm) -> bool = match present % 4 {
                2 => |vm| !vm.node.is_empty(),
                3 => |vm| vm.status == "running",
                _ => |_| true,
            };
            if present % 4 == 0 {
                tokio::time::sleep(Duration::from_millis((present / 8).into())).await;
            } else {
                let name = format!("shop-{}", present + 2);
                until(&name, async || stage.vm(&name).await.ok().filter(reached).ok_or_else(String::new)).await;
            }
            assert!(stage.cluster.kill(leader).expect("a signal"), "the leader ran");
        };
        let (answers, ()) = tokio::join!(futures::future::join_all(scalers), kill);
        assert_eq!(answers.iter().flatten().count(), 1, "growth {present}: {answers:?}");
        stage.cluster.restart(leader).expect("it starts");
        stage.settled().await;
    }
    let vms = until("all run", async || {
        let vms = stage.vms().await;
        vms.iter().find(|vm| vm.status != "running").map_or(Ok(vms.clone()), |vm| Err(format!("{vm:?}")))
    })
    .await;
    let shown = stage.trefoil_ok(&["lb", "show", "shop"]);
    let servers = shown["servers"].as_array().expect("servers");
    assert!(
        servers.len() == growths as usize && servers.iter().map(|it| &it["vm"]).eq(vms[1..].iter().map(|vm| &vm.name)),
        "{shown}"
    );
    let on_hosts = || {
        stage.running().into_iter().filter(|(_, hosts)| !hosts.is_empty()).map(|(vm, _)| vm).collect::<BTreeSet<_>>()
    };
    assert_eq!(on_hosts(), vms.iter().map(|vm| vm.id.clone()).collect());
    stage.trefoil_ok(&["lb", "delete", "shop"]);
    until("nothing is left", async || {
        (stage.vms().await.is_empty() && on_hosts().is_empty()).then_some(()).ok_or_else(String::new)
    })
    .await;
    let weighted = check_bill(&stage, &vms);
    stage.strike().await;
    Seen::Reached(format!(
        "{growths} machines after {growths} kills, no orphan, {weighted} weighted milliseconds used and billed"
    ))
}

/// Computes the bill from the machines' own times, and compares it with the cloud's bill. `vms` has the director, then its servers.
fn check_bill(stage: &Stage, vms: &[Vm]) -> u64 {
    // The flavor `tiny` weighs 100 thousandths, and each server adds a tenth of that to its director.
    const WEIGHT: u64 = 100;
    let number = |value: &Value| value.as_u64().expect("a number");
    let end = number(&stage.trefoil_ok(&["audit", "list"])["records"][0]["at_millis"]);
    let machines: u64 = vms.iter().map(|vm| WEIGHT * (end - vm.changed_at_millis)).sum();
    let servers: u64 = vms[1..].iter().map(|vm| WEIGHT / 10 * (end - vm.created_at_millis)).sum();
    let bill = stage.trefoil_ok(&["bill", "show"]);
    let lines = bill["lines"].as_array().expect("lines").iter().filter(|line| line["status"] != "stored");
    let billed: u64 = lines.map(|line| number(&line["weight_milli"]) * number(&line["millis"])).sum();
    assert_eq!(billed, machines + servers, "{bill}");
    billed
}
