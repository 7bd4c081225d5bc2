//! What an operator does beside a cloud: copies directories, and runs the program on a spare machine.

use std::{
    path::{Path, PathBuf},
    process::{Command, Output},
};

use anyhow::{Result, ensure};
use api::proto::{Alert, ListRequest};

use super::{Cluster, Stub, free_port, process::Process};

/// Hosts of the switch that are left for members that join later.
const LATER_MEMBERS: usize = 3;

/// A place for one more process.
pub struct Spare {
    host: usize,
    /// A directory that does not exist yet.
    pub data: PathBuf,
    /// A free `ip:port`.
    pub address: String,
}

impl Spare {
    /// Returns the socket of a controller that runs there.
    pub fn endpoint(&self) -> String {
        format!("unix:{}", self.data.join("api.sock").display())
    }
}

impl Cluster {
    /// Returns a place on the spare machine. An earlier one of this name is removed.
    ///
    /// # Errors
    /// When the kernel or the disk refuses.
    pub fn spare(&mut self, name: &str) -> Result<Spare> {
        let host = *self.spare_host.get_or_insert(self.controllers.len() + self.agents.len() + LATER_MEMBERS);
        self.switch.iter_mut().try_for_each(|switch| switch.ensure(host))?;
        let (ip, data) = (self.switch.as_ref().map_or("127.0.0.1", |switch| switch.ip(host)), self.root.join(name));
        if data.exists() {
            std::fs::remove_dir_all(&data)?;
        }
        Ok(Spare { host, data, address: format!("{ip}:{}", free_port()?) })
    }

    /// Returns a place on a controller's own machine, with a copy of its directory. The controller must not run.
    ///
    /// # Errors
    /// When the disk refuses.
    pub fn copy_controller(&self, controller: usize) -> Result<Spare> {
        let member = &self.controllers[controller];
        let data = member.data.with_extension("copy");
        Self::copy(&member.data, &data)?;
        Ok(Spare { host: member.host, data, address: member.address.clone() })
    }

    /// Replaces the directory `to` by a copy of `from`.
    ///
    /// # Errors
    /// When the disk refuses.
    pub fn copy(from: &Path, to: &Path) -> Result<()> {
        if to.exists() {
            std::fs::remove_dir_all(to)?;
        }
        ensure!(
            Command::new("cp").arg("-a").args([from, to]).status()?.success(),
            "{} cannot be copied",
            from.display()
        );
        Ok(())
    }

    /// Runs the program at a place to its end, as this cloud's operator unless the line has `--config`. The words `DATA`, `ADDRESS`
    /// and `KEY` stand for the place's directory and address, and for the recovery key.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn type_at(&self, place: &Spare, line: &str) -> Result<Output> {
        let key = format!("@{}", self.recovery_file().display());
        let word = |word: &str| match (word, word.strip_prefix("DATA")) {
            ("ADDRESS", _) => place.address.clone(),
            ("KEY", _) => key.clone(),
            (_, Some(rest)) => format!("{}{rest}", place.data.display()),
            _ => word.to_owned(),
        };
        let mut command = self.command(place.host);
        if !line.contains("--config") {
            command.envs(self.trefoil(&[]).get_envs().filter_map(|(name, value)| Some((name, value?))));
        }
        Ok(command.args(line.split(' ').map(word)).output()?)
    }

    /// Starts a `controller` or an `agent` on a place's directory.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn run_at(&self, place: &Spare, role: &str) -> Result<Process> {
        let (mut command, log) = (self.command(place.host), place.data.with_added_extension("log"));
        command.args([role, "run", "--data"]).arg(&place.data);
        std::fs::write(&log, "")?;
        Ok(Process::start(command, &log)?)
    }

    /// Returns the name or the address that a controller tells the others.
    pub fn advertised(&self, controller: usize) -> &str {
        &self.controllers[controller].advertise
    }

    /// Returns the alerts that one of these controllers lists; none when nobody answers.
    pub async fn alerts(&self, endpoints: &[String]) -> Vec<Alert> {
        let Ok(client) = self.client_of(endpoints) else { return Vec::new() };
        let call = |mut stub: Stub, request| async move { stub.list_alerts(request).await };
        let listed = client.with_deadline(5 * super::ASK).read(ListRequest::default(), call).await;
        listed.map(|reply| reply.alerts).unwrap_or_default()
    }
}
