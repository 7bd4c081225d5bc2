//! Moves floating IPs between machines, and a gateway between hosts.

use api::proto::{FloatingIpRequest, FloatingPool, ListRequest, SetGatewayRequest, SetUplinkRequest};
use serde_json::{Value, json};

use super::{NETWORK, census};
use crate::{
    client::{Answer, Api, Client},
    history::Function,
    workload::{Asked, PAUSE, Site, Worker},
};

/// The floating IPs. The first is the network's fixed outbound address, and the others are attached to machines.
const ADDRESSES: [&str; 3] = ["203.0.113.1", "203.0.113.2", "203.0.113.3"];
/// Pause between two changes, in multiples of `PAUSE`. It gives hosts time to claim an address before the address moves again.
const PAUSES: u32 = 100;

pub async fn prepare(site: &Site<'_>) -> anyhow::Result<()> {
    site.once(async |client, id| {
        let pool = FloatingPool { ranges: ADDRESSES.map(String::from).into() };
        client
            .ask(id, pool, |mut api: Api, request| async move { api.set_floating_pool(request).await })
            .await
            .map(drop)
    })
    .await?;
    for _ in ADDRESSES {
        site.once(async |client, id| {
            let body = FloatingIpRequest { tenant: client.tenant(), ..Default::default() };
            let call = |mut api: Api, request| async move { api.create_floating_ip(request).await };
            client.ask(id, body, call).await.map(drop)
        })
        .await?;
    }
    site.once(async |client, id| {
        let body = SetGatewayRequest { tenant: client.tenant(), network: NETWORK.into(), address: ADDRESSES[0].into() };
        client.ask(id, body, |mut api: Api, request| async move { api.set_gateway(request).await }).await.map(drop)
    })
    .await
}

/// Changes something and lists the owners, until the run is over. Only the lists are judged, so only they are recorded.
pub async fn work(mut worker: Worker) {
    while !worker.shared.is_over() {
        let client = worker.client();
        change(&mut worker, &client).await;
        let (key, node) = ("floating IPs".into(), client.name.clone());
        let asked = Asked { f: Function::FloatingIps, key, value: Value::Null, node, req: String::new() };
        worker.invoke(&asked);
        let body = ListRequest { tenant: client.tenant(), ..ListRequest::default() };
        match client.ask("", body, |mut api: Api, request| async move { api.list_floating_ips(request).await }).await {
            Answer::Ok(reply) => {
                let owned = reply.floating_ips.iter().filter(|row| !row.node.is_empty());
                let rows = owned.map(|row| json!([row.address, row.epoch, row.node])).collect();
                worker.ok(&asked, rows, reply.read_at.map(|at| at.index));
            }
            Answer::Fail(why) | Answer::Info(why) => worker.fail(&asked, why),
        }
        tokio::time::sleep(PAUSE * PAUSES).await;
    }
}

async fn change(worker: &mut Worker, client: &Client) -> Option<Answer<()>> {
    let (id, of_host) = (Worker::request_id(), worker.chance.below(3) == 0);
    let listed = if of_host { census::nodes(client).await } else { census::machines(client).await };
    let Answer::Ok((rows, _)) = listed else { return None };
    let name = worker.chance.pick(rows.as_array().filter(|rows| !rows.is_empty())?)["name"].as_str()?.to_owned();
    if of_host {
        let body = SetUplinkRequest { name, uplink: worker.chance.below(3) > 0 };
        let call = |mut api: Api, request| async move { api.set_uplink(request).await };
        return Some(client.ask(&id, body, call).await.map(drop));
    }
    let floating_ip = (*worker.chance.pick(&ADDRESSES[1..])).into();
    let body = FloatingIpRequest { tenant: client.tenant(), floating_ip, vm: name };
    let call = |mut api: Api, request| async move { api.set_floating_ip(request).await };
    Some(client.ask(&id, body, call).await.map(drop))
}
