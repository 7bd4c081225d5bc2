//! Reads this machine's default routes.

use std::{io, net::IpAddr, process::Command};

use serde::Deserialize;

/// A route, as `ip -json route` prints it.
#[derive(Deserialize)]
pub struct Route {
    dev: Option<String>,
    gateway: Option<IpAddr>,
    pub prefsrc: Option<IpAddr>,
    /// Set instead of device and gateway if the route has several.
    #[serde(default)]
    nexthops: Vec<Route>,
}

impl Route {
    pub fn device(&self) -> Option<&str> {
        self.dev.as_deref().or_else(|| self.nexthops.first()?.device())
    }

    pub fn gateway(&self) -> Option<IpAddr> {
        self.gateway.or_else(|| self.nexthops.first()?.gateway())
    }
}

/// Returns the default routes: those of IPv4 first, and each family's by their metric.
pub fn default_routes() -> io::Result<Vec<Route>> {
    let mut all = Vec::new();
    for family in ["-4", "-6"] {
        let said = Command::new("ip").args(["-json", family, "route", "show", "default"]).output()?;
        // A kernel without IPv6 has no list.
        all.extend(serde_json::from_slice::<Vec<Route>>(&said.stdout).unwrap_or_default());
    }
    Ok(all)
}
