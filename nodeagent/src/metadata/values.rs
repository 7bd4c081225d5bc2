//! What the metadata service has at each path.

use std::collections::{BTreeMap, BTreeSet};

use model::{DesiredNic, DesiredVm};

const DOCUMENT: &str = "dynamic/instance-identity/document";
/// The values that all of EC2's instances have here.
const FIXED: [(&str, &str); 5] = [
    ("block-device-mapping/ami", "xvda"),
    ("block-device-mapping/root", "/dev/xvda"),
    ("instance-life-cycle", "on-demand"),
    ("services/domain", "amazonaws.com"),
    ("services/partition", "aws"),
];

/// Returns the metadata at an EC2-style path; `None` if there is none.
pub(super) fn at(vm: &DesiredVm, lease: &DesiredNic, path: &str) -> Option<Vec<u8>> {
    let (version, path) = path.trim_start_matches('/').split_once('/').unwrap_or((path, ""));
    let is_version = version == "latest" || version.split('-').all(|part| part.parse::<u16>().is_ok());
    let found: Vec<u8> = match is_version.then(|| path.trim_end_matches('/'))? {
        "" => {
            let has = [
                (all(vm, lease).contains_key(DOCUMENT), "dynamic\n"),
                (true, "meta-data"),
                (!vm.user_bytes().is_empty(), "\nuser-data"),
            ];
            has.map(|(has, name)| if has { name } else { "" }).concat().into()
        }
        "user-data" => vm.user_bytes().into(),
        path => match path.strip_prefix("meta-data/public-keys") {
            Some(path) => public_keys(vm, path)?.into(),
            None => return entry(&all(vm, lease), path).map(Into::into),
        },
    };
    Some(found).filter(|bytes| !bytes.is_empty())
}

fn public_keys(vm: &DesiredVm, path: &str) -> Option<String> {
    let mut parts = path.trim_start_matches('/').splitn(2, '/');
    let key = parts.next().and_then(|number| vm.ssh_keys.get(number.parse::<usize>().ok()?));
    let line = |at| match &vm.metadata.key_pair {
        pair if at == 0 && !pair.is_empty() => format!("0={pair}\n"),
        _ => format!("{at}=key-{at}\n"),
    };
    match (key, parts.next()) {
        (None, _) if path.is_empty() => Some((0..vm.ssh_keys.len()).map(line).collect()),
        (Some(_), None) => Some("openssh-key".into()),
        (Some(key), Some("openssh-key")) => Some(key.clone()),
        _ => None,
    }
}

/// Returns a value, or the names in a folder.
fn entry(all: &BTreeMap<String, String>, path: &str) -> Option<String> {
    // Clients escape the colons of MAC addresses and tags.
    let path = &path.replace("%3A", ":").replace("%3a", ":").replace("%20", " ");
    let below = all.keys().filter_map(|key| key.strip_prefix(path)?.strip_prefix('/')?.split_inclusive('/').next());
    let names = Vec::from_iter(BTreeSet::from_iter(below));
    all.get(path).cloned().or_else(|| (!names.is_empty()).then(|| names.join("\n")))
}

fn all(vm: &DesiredVm, lease: &DesiredNic) -> BTreeMap<String, String> {
    let more = &vm.metadata;
    let (has_long_id, public) = (!more.long_id.is_empty(), lease.floating.map(|ip| ip.to_string()).unwrap_or_default());
    let zone = if more.zone.is_empty() { String::new() } else { format!("{}{}", more.region, more.zone) };
    let own = [
        ("ami-id", more.image_id.clone()),
        ("ami-launch-index", if has_long_id { more.launch_index.to_string() } else { String::new() }),
        ("hostname", vm.name.clone()),
        ("instance-id", if has_long_id { more.long_id.clone() } else { vm.vm.to_string() }),
        ("instance-type", more.flavor.clone()),
        ("local-hostname", vm.name.clone()),
        ("local-ipv4", lease.ip.to_string()),
        ("mac", lease.mac.to_string()),
        ("placement/availability-zone", zone.clone()),
        ("placement/region", more.region.clone()),
        ("public-hostname", public.clone()),
        ("public-ipv4", public),
        ("public-keys/0/openssh-key", vm.ssh_keys.first().cloned().unwrap_or_default()),
    ];
    let own = own.iter().map(|(path, value)| (*path, value.as_str())).filter(|it| !it.1.is_empty());
    let told = more.values.iter().map(|(path, value)| (path.as_str(), value.as_str()));
    let values = own.chain(FIXED.into_iter().filter(|_| has_long_id)).chain(told);
    let mut all: BTreeMap<_, _> = values.map(|(path, value)| (format!("meta-data/{path}"), value.to_owned())).collect();
    if let Some(account) = all.get(&format!("meta-data/network/interfaces/macs/{}/owner-id", lease.mac)) {
        let document = [
            ("accountId", account.as_str()),
            ("architecture", "x86_64"),
            ("availabilityZone", &zone),
            ("imageId", &more.image_id),
            ("instanceId", &more.long_id),
            ("instanceType", &more.flavor),
            ("privateIp", &lease.ip.to_string()),
            ("region", &more.region),
            ("version", "2017-09-30"),
        ]
        // Shell scripts cut EC2's lines at their blanks and quotes.
        .map(|(name, value)| format!("  \"{name}\" : {}", serde_json::Value::from(value)));
        all.insert(DOCUMENT.into(), format!("{{\n{}\n}}", document.join(",\n")));
    }
    all
}
