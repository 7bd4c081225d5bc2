//! Finds the traffic of a Ceph that crosses the wire in clear, as far as a client can tell.

use serde_json::Value;

use super::{
    super::Result,
    session::{Session, parse},
};

/// Returns each kind of traffic that is clear, or that may be.
pub fn clear_traffic(s: &Session) -> Result<Vec<String>> {
    let monitors = parse(&s.run(s.ceph(&["mon", "dump"]))?.stdout)?;
    // The usual key for volumes may not read Ceph's settings.
    let central = |name: &str| {
        let answer = s.run(s.ceph(&["config", "get", "osd", name])).ok()?;
        Some(String::from_utf8_lossy(&answer.stdout).trim().trim_matches('"').to_owned())
    };
    let mode = |name: &str| s.option(name).map(str::to_owned).or_else(|| central(name));
    Ok(judge(&monitors, ["ms_client_mode", "ms_service_mode", "ms_cluster_mode"].map(mode)))
}

/// A connection gets the caller's first mode that the other end allows.
fn judge(monitors: &Value, [client, service, cluster]: [Option<String>; 3]) -> Vec<String> {
    let mut clear = Vec::new();
    let has_only_v1 = |it: &&Value| {
        it["public_addrs"]["addrvec"].as_array().is_some_and(|all| all.iter().all(|address| address["type"] == "v1"))
    };
    let old = monitors["mons"].as_array().into_iter().flatten().filter(has_only_v1);
    clear.extend(old.map(|it| format!("monitor {} speaks only protocol v1", it["name"].as_str().unwrap_or_default())));
    match (client, service) {
        (Some(mode), _) if !mode.starts_with("secure") => {
            clear.push(format!("guests' disks (ms_client_mode = {mode})"))
        }
        (_, Some(mode)) if !mode.contains("secure") => clear.push(format!("guests' disks (ms_service_mode = {mode})")),
        _ => {}
    }
    match cluster {
        Some(mode) if mode.starts_with("secure") => {}
        Some(mode) => clear.push(format!("copies between OSDs (ms_cluster_mode = {mode})")),
        None => {
            clear.push("copies between OSDs, unless ms_cluster_mode was changed, which this key may not read".into())
        }
    }
    clear
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_clear_path_is_named() {
        let monitor = |name, types: &[&str]| json!({ "name": name, "public_addrs": { "addrvec": Vec::from_iter(types.iter().map(|it| json!({ "type": it }))) } });
        let found = |monitors: Value, modes: [&str; 3]| {
            judge(&json!({ "mons": monitors }), modes.map(|it| (!it.is_empty()).then(|| it.into()))).join("; ")
        };
        assert_eq!(found(json!([monitor("a", &["v2", "v1"])]), ["secure crc", "", "secure"]), "");
        assert_eq!(found(json!([monitor("b", &["v1"])]), ["secure"; 3]), "monitor b speaks only protocol v1");
        assert!(found(json!([]), ["secure crc", "crc", "secure"]).contains("ms_service_mode = crc"));
        assert!(found(json!([]), ["secure", "", ""]).contains("may not read"));
        let stock = found(json!([]), ["crc secure"; 3]);
        assert!(stock.contains("ms_client_mode = crc secure") && stock.contains("ms_cluster_mode = crc secure"));
    }
}
