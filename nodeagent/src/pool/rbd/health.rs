//! Asks Ceph what it lacks, and whether the daemons of one host may stop.

use api::proto::AskCephReply;
use serde_json::Value;

use super::{
    super::{PoolError, Result},
    session::{Session, silent},
};

/// `HEALTH_WARN` also stands for harmless things, so only these codes count.
const LACKS: [(&str, &str); 4] = [
    ("MON_DOWN", "a monitor down"),
    ("OSD_DOWN", "an OSD down"),
    ("PG_DEGRADED", "too few copies"),
    ("PG_AVAILABILITY", "data that is not available"),
];

pub fn ask(s: &Session, host: &str, noout: Option<bool>) -> Result<AskCephReply> {
    let (answers, _) = s.batch(&["status", "node ls", "osd dump"][..if host.is_empty() { 1 } else { 3 }])?;
    let status = answers.first().ok_or_else(silent)?;
    let lacks = LACKS.iter().filter(|(code, _)| !status["health"]["checks"][code].is_null());
    let mut reply =
        AskCephReply { degraded: lacks.map(|it| it.1).collect::<Vec<_>>().join(", "), ..Default::default() };
    if host.is_empty() {
        return Ok(reply);
    }
    let [_, nodes, map] = &answers[..] else { return Err(silent()) };
    let (monitors, osds) = (daemons(&nodes["mon"], host), daemons(&nodes["osd"], host));
    reply.has_daemons = !monitors.is_empty() || !osds.is_empty();
    let second = if osds.is_empty() { None } else { s.for_maintenance()? };
    if let Some(on) = noout {
        let second = second.ok_or_else(|| PoolError::Lacking("this host has no maintenance.key".into()))?;
        let names: Vec<String> = osds.iter().map(|id| format!("osd.{id}")).collect();
        return run(&second, &["osd", if on { "set-group" } else { "unset-group" }, "noout"], &names).map(|()| reply);
    }
    let mut own = map["osds"].as_array().into_iter().flatten().filter(|it| osds.contains(&it["osd"].to_string()));
    reply.takes_noout =
        second.is_some() && !own.any(|it| it["state"].as_array().is_some_and(|all| all.contains(&"noout".into())));
    let of_osds = match &second {
        Some(second) => {
            run(second, &["osd", "ok-to-stop"], &osds).map_err(|why| format!("its OSDs may not stop ({why})"))
        }
        None if osds.is_empty() || (is_clean(status) && status["health"]["checks"]["OSD_DOWN"].is_null()) => Ok(()),
        None => Err("not all of Ceph's OSDs are up and placement groups clean".into()),
    };
    let of_monitors =
        || run(s, &["mon", "ok-to-stop"], &monitors).map_err(|why| format!("its monitor may not stop ({why})"));
    reply.refusal =
        of_osds.and_then(|()| if monitors.is_empty() { Ok(()) } else { of_monitors() }).err().unwrap_or_default();
    Ok(reply)
}

fn run(s: &Session, command: &[&str], names: &[String]) -> Result<()> {
    let words: Vec<&str> = command.iter().copied().chain(names.iter().map(String::as_str)).collect();
    match s.run(s.ceph(&words)).map_err(PoolError::from) {
        // The usual advice is about the key for volumes.
        Err(PoolError::Lacking(_)) => {
            Err(PoolError::Lacking(format!("the key may not run 'ceph {}'", command.join(" "))))
        }
        other => other.map(drop),
    }
}

/// Ceph knows a host by its name with or without the domain.
fn daemons(by_host: &Value, host: &str) -> Vec<String> {
    let short = |name: &str| name.split('.').next().map(str::to_ascii_lowercase);
    let own = by_host.as_object().into_iter().flatten().filter(|(name, _)| short(name) == short(host));
    own.filter_map(|(_, ids)| ids.as_array())
        .flatten()
        .map(|id| id.as_str().map_or_else(|| id.to_string(), Into::into))
        .collect()
}

fn is_clean(status: &Value) -> bool {
    let is_clean = |it: &Value| it["state_name"].as_str().is_some_and(|name| name.starts_with("active+clean"));
    status["pgmap"]["pgs_by_state"].as_array().is_some_and(|all| !all.is_empty() && all.iter().all(is_clean))
}
