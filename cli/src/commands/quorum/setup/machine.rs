//! Reads which roles this machine has already, from the directories that the units use.

use std::{io, path::Path};

use anyhow::{Context, Result};
use api::{error::ApiError, tls::Identity};
use nodeagent::membership;
use serde::Deserialize;

use crate::commands::name_or_host;

pub const DATA: &str = "/var/lib/trefoil";
pub const CONTROLLER_DATA: &str = "/var/lib/trefoil/controller";
pub const AGENT_DATA: &str = "/var/lib/trefoil/agent";
/// The file that `controller init` and `controller join` write last.
pub const CONTROLLER_FILE: &str = "controller.toml";
pub const CONTROLLER_PORT: u16 = 7470;
pub const AGENT_PORT: u16 = 7480;

pub struct Machine {
    pub controller: Option<Controller>,
    pub host: Option<Host>,
}

/// The part of `controller.toml` that matters here.
#[derive(Deserialize)]
pub struct Controller {
    pub id: u64,
    pub name: String,
    pub cluster: String,
    pub advertise: String,
}

pub struct Host {
    /// Its id, such as `node-1`.
    pub node: String,
    pub cluster: String,
}

impl Machine {
    pub fn read() -> Result<Self> {
        let path = Path::new(CONTROLLER_DATA).join(CONTROLLER_FILE);
        let controller = match api::text::read(&path) {
            Ok(text) => Some(
                api::text::parse_toml(&text)
                    .map_err(anyhow::Error::msg)
                    .with_context(|| format!("{} is not valid", path.display()))?,
            ),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
        };
        // A host's identity is written last.
        let data = Path::new(AGENT_DATA);
        let host = match Identity::load(data)? {
            Some(_) => {
                Some(Host { node: membership::beats_of(data)?.0.to_string(), cluster: membership::cluster_of(data)? })
            }
            None => None,
        };
        Ok(Self { controller, host })
    }

    /// Returns the cloud that this machine belongs to.
    pub fn cluster(&self) -> Option<&str> {
        let of_host = self.host.as_ref().map(|host| host.cluster.as_str());
        self.controller.as_ref().map(|controller| controller.cluster.as_str()).or(of_host)
    }

    /// Returns the name to join under: the given one, else that of this machine's controller, else one made of the host name.
    pub fn name(&self, given: Option<&str>) -> Result<String> {
        let name = match given.or(self.controller.as_ref().map(|controller| controller.name.as_str())) {
            Some(name) => name.to_owned(),
            None => of_host_name(&name_or_host(None)?),
        };
        // Checked here, because a name that only the host's join refuses would stay the controller's.
        if is_allowed(&name) {
            return Ok(name);
        }
        let allowed = "up to 58 lower-case letters, digits and inner dashes, and not an id such as node-1";
        Err(ApiError::invalid(format!("'{name}' cannot be this server's name: give --name, with {allowed}")).into())
    }
}

fn of_host_name(host: &str) -> String {
    let name = host.split('.').next().unwrap_or_default().to_ascii_lowercase().replace('_', "-");
    if is_id(&name) { name.replace('-', "") } else { name }
}

/// The limit of 58 leaves room for the prefix of the machine's operator.
fn is_allowed(name: &str) -> bool {
    let plain = name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-');
    plain && (1..=58).contains(&name.len()) && name.trim_matches('-') == name && !is_id(name)
}

fn is_id(name: &str) -> bool {
    name.strip_prefix("node-").is_some_and(|number| number.parse::<u64>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_host_names_become_names_that_the_cloud_takes() {
        for (host, name) in
            [("Rack1.example.org", "rack1"), ("kvm_07", "kvm-07"), ("node-1", "node1"), ("node-a", "node-a")]
        {
            assert_eq!(of_host_name(host), name);
            assert!(is_allowed(name));
        }
        for name in ["", "node-1", "-a", "a.b", "A", &"a".repeat(59)] {
            assert!(!is_allowed(name), "{name}");
        }
    }
}
