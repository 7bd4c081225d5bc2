//! The calls of the API, through gRPC and through their HTTP routes.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use api::client::new_request_id;
use jepsen::client::Answer;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use testkit::{
    tour::{Call, Check, Need, Step},
    wait::Wait,
};

use super::{
    Interface, Sample, Tally,
    cloud::{Cloud, TOUR_TENANT, bearer},
};
use crate::bench::TENANT;

const PAGE: u32 = 100;
/// A step of the tour waits so long for the hosts.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

pub async fn play(clouds: &[Cloud; 2], interface: Interface, step: &Step, tally: &mut Tally) {
    for (side, cloud) in clouds.iter().enumerate() {
        match step {
            Step::Change(call, Need::Succeeds, _) => {
                let wait = Wait::new(call.name(), STEP_TIMEOUT).every(Duration::from_millis(100));
                let sample =
                    wait.until(async || change(cloud, interface, call).await.map_err(|it| it.to_string())).await;
                tally.note(interface, call.name(), side, sample);
            }
            Step::Change(call, Need::MayBeLate, _) => {
                tally.note(interface, call.name(), side, change(cloud, interface, call).await);
            }
            Step::Wait(check) => {
                let wait = Wait::new(&check.text, STEP_TIMEOUT).every(Duration::from_millis(50));
                if let Err(error) = wait.until(async || holds(cloud, check).await).await {
                    tally.note(interface, "a wait", side, Err(error));
                }
            }
            Step::Change(_, Need::NotUnderFaults, _) | Step::Place(_) => {}
        }
    }
}

async fn change(cloud: &Cloud, interface: Interface, call: &Call) -> Result<Sample> {
    let call = match call.question() {
        Some(read) => &call.completed(&by_grpc(cloud, &read).await?),
        None => call,
    };
    send(cloud, interface, call).await
}

async fn holds(cloud: &Cloud, check: &Check) -> Result<(), String> {
    let reply = by_grpc(cloud, &check.read).await;
    if check.holds(reply.as_ref().ok()) { Ok(()) } else { Err(format!("{reply:.300?}")) }
}

/// Makes each read that has a route: a page of the large tenant, or its first row. What that tenant lacks, the tour's has.
pub async fn read_all(clouds: &[Cloud; 2], tally: &mut Tally) {
    for (_, path, name) in routes().filter(|(verb, ..)| *verb == "GET") {
        if Call::new(name, json!({})).method.is_server_streaming() {
            continue;
        }
        for interface in [Interface::Grpc, Interface::Http] {
            let read = async |cloud: &Cloud, _| {
                let call = match read_of(cloud, path, name, TENANT).await {
                    Ok(call) => call,
                    Err(_) => read_of(cloud, path, name, TOUR_TENANT).await?,
                };
                send(cloud, interface, &call).await
            };
            tally.repeat(clouds, (interface, name), read).await;
        }
    }
}

async fn read_of(cloud: &Cloud, path: &str, name: &str, tenant: &str) -> Result<Call> {
    let page = |name: &str, limit: u32| {
        let mut call = Call::new(name, json!({})).of(tenant);
        if call.method.input().get_field_by_name("limit").is_some() {
            call.request["limit"] = limit.into();
        }
        call
    };
    let mut call = page(name, PAGE);
    if let Some((list, rest)) = path.split_once("/{") {
        let (.., list) = routes().find(|(verb, path, _)| (*verb, *path) == ("GET", list)).context("it has no list")?;
        let field = rest.split('}').next().unwrap_or_default();
        call.request[field] = first_name(&by_grpc(cloud, &page(list, 1)).await?)?.into();
    }
    Ok(call)
}

/// Returns the name of the first row of a list.
pub fn first_name(list: &Value) -> Result<&str> {
    let rows = list.as_object().into_iter().flat_map(|it| it.values()).chain([list]).filter_map(|it| it.get(0));
    let names = rows.flat_map(|row| ["name", "key", "id"].map(|field| row[field].as_str()));
    names.flatten().find(|name| !name.is_empty()).context("the list is empty")
}

/// Iterates over verb, path and call.
fn routes() -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
    api::proto::ROUTES.lines().filter_map(|line| match line.split(' ').collect::<Vec<_>>()[..] {
        [verb, path, call] => Some((verb, path, call)),
        _ => None,
    })
}

async fn send(cloud: &Cloud, interface: Interface, call: &Call) -> Result<Sample> {
    let timed = match interface {
        Interface::Http => by_http(cloud, call).await,
        _ => cloud.timed(async { Ok(by_grpc(cloud, call).await?.to_string()) }).await,
    };
    Ok(timed?.0)
}

async fn by_grpc(cloud: &Cloud, call: &Call) -> Result<Value> {
    match cloud.grpc.call(&new_request_id().to_string(), call).await {
        Answer::Ok(reply) => Ok(reply),
        Answer::Fail(why) | Answer::Info(why) => bail!(why),
    }
}

async fn by_http(cloud: &Cloud, call: &Call) -> Result<(Sample, String)> {
    let (verb, path, _) = routes().find(|(.., name)| *name == call.name()).context("it has no route")?;
    let encoded = |value: &Value| {
        let text = value.as_str().map_or_else(|| value.to_string(), String::from);
        utf8_percent_encode(&text, NON_ALPHANUMERIC).to_string()
    };
    let mut fields = call.request.as_object().cloned().unwrap_or_default();
    let part = |part: &str| match part.strip_prefix('{').and_then(|it| it.strip_suffix('}')) {
        Some(field) => fields.remove(field).as_ref().map(encoded).with_context(|| format!("no {field}")),
        None => Ok(part.into()),
    };
    let path = path.split('/').map(part).collect::<Result<Vec<_>>>()?.join("/");
    let token = bearer(&cloud.cluster().access().token);
    if verb == "GET" {
        let query: Vec<_> = fields.iter().map(|(field, value)| format!("{field}={}", encoded(value))).collect();
        return cloud.curl(&format!("{path}?{}", query.join("&")), &["-H", &token]).await;
    }
    cloud.curl(&path, &["-H", &token, "-X", verb, "--json", &Value::Object(fields).to_string()]).await
}
