//! The name servers for machines with cards in several networks. dnsmasq gives all its clients the same answers, so each view has
//! a process of its own, without DHCP and on a port of its own. `services` leads a machine's queries to that port.

use std::{collections::BTreeSet, fs};

use model::assignment::{DesiredNetwork, View};

use super::{Inside, NAMES, Names, Result, Server, domain, failed, forwarders, hosts, place, read, stop};

const VIEWS: &str = "views";
/// The port of the first view. It is above those of DHCP, and below those from which dnsmasq asks other servers.
const FIRST_PORT: u16 = 600;

/// Iterates over the network's views, each with its port.
pub fn ports(desired: &DesiredNetwork) -> impl Iterator<Item = (u16, &View)> {
    (FIRST_PORT..).zip(&desired.services.views)
}

/// Returns the ports of the views that have files.
fn standing(names: &Names) -> BTreeSet<u16> {
    let entries = fs::read_dir(names.directory.join(VIEWS)).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

/// Returns the network's names, with the directory of the view on this port.
fn names_at(names: &Names, port: u16) -> Names {
    Names { directory: names.directory.join(VIEWS).join(port.to_string()), ..Names::of(names.cloud, names.network) }
}

/// Returns the configuration of each view of the network with this directory.
pub fn configurations(directory: &std::path::Path) -> impl Iterator<Item = String> + use<> {
    let entries = fs::read_dir(directory.join(VIEWS)).into_iter().flatten().flatten();
    entries.map(|entry| read(&entry.path().join("dnsmasq.conf")))
}

/// Stops all views but the first `kept`, and removes their files.
pub async fn remove(names: &Names, kept: usize) -> Result<()> {
    for port in standing(names).into_iter().filter(|port| usize::from(port.saturating_sub(FIRST_PORT)) >= kept) {
        let view = names_at(names, port);
        stop(&view, None).await?;
        fs::remove_dir_all(&view.directory).map_err(failed(format!("remove {}", view.directory.display())))?;
    }
    Ok(())
}

impl Server<'_> {
    pub(super) fn has_views(&self, inside: &Inside) -> bool {
        let has = |(port, view): (u16, &View)| {
            let server = Server { names: &names_at(self.names, port), ..*self };
            server.runs(inside, &server.view(inside, port, view)) && server.files(NAMES) == hosts(&view.zones)
        };
        standing(self.names).len() == self.desired.services.views.len() && ports(self.desired).all(has)
    }

    pub(super) async fn ensure_views(&self, inside: &Inside) -> Result<()> {
        let what = || format!("serve the names of further networks in network {}", self.names.network);
        for (port, view) in ports(self.desired) {
            let names = names_at(self.names, port);
            let (server, hosts) = (Server { names: &names, ..*self }, hosts(&view.zones));
            let configuration = server.view(inside, port, view);
            server.keep(NAMES, &hosts).and_then(|()| server.write(NAMES, &hosts)).map_err(failed(what()))?;
            if !server.runs(inside, &configuration) {
                stop(&names, Some(inside)).await?;
                fs::write(server.file("dnsmasq.conf"), configuration).map_err(failed(what()))?;
                server.start(inside).await?;
            }
        }
        remove(self.names, self.desired.services.views.len()).await
    }

    fn view(&self, inside: &Inside, port: u16, view: &View) -> String {
        let (network, place, directory) = (self.desired.network, place(inside), self.names.directory.display());
        let local: String = view.zones.iter().map(|zone| format!("local=/{}/\n", domain(&zone.name))).collect();
        let (servers, here) = (forwarders(self.desired), self.desired.host_address());
        format!(
            "# Trefoil network {network}, {place}
{servers}{local}hostsdir={directory}/{NAMES}
port={port}
listen-address={here}
bind-interfaces
no-resolv
domain-needed
no-hosts
pid-file={directory}/pid
"
        )
    }
}
