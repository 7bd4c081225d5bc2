//! `trefoil controller join`: gets an identity for a one-time token. The leader adds the controller to the quorum once it runs.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use anyhow::{Context, Result, bail};
use api::{
    client::{self, Joined},
    tls::{Identity, make_key_and_csr},
};
use model::JoinRole;

use crate::{
    config::{Config, Timing, fresh, snapshot_every},
    core::authority::from_wire,
};

pub struct JoinArgs {
    /// An empty or missing directory.
    pub data: PathBuf,
    pub name: String,
    pub listen: SocketAddr,
    /// `host:port` at which controllers and agents reach this controller.
    pub advertise: String,
    pub token: String,
    pub timing: Timing,
    /// Log entries between snapshots; `None` is the default.
    pub snapshot_every: Option<u64>,
}

/// Long enough for an election or two while the quorum is busy.
const DEADLINE: Duration = Duration::from_secs(30);

/// Enrols a new controller with a join token, fills its data directory and returns its id.
///
/// # Errors
/// When the directory is in use, the token is refused, or no controller answers.
pub async fn join(args: JoinArgs) -> Result<u64> {
    api::address::check(&args.advertise)?;
    fresh(&args.data)?;
    api::resolver::keep_in(&args.data);
    let request = make_key_and_csr()?;
    let joined =
        client::join(&args.token, JoinRole::Controller, &args.name, &args.advertise, request.csr_der, DEADLINE).await?;
    let Joined::Controller(reply) = joined else { bail!("expected a controller's join reply, got an agent's") };
    let text = |bytes: Vec<u8>, what: &str| String::from_utf8(bytes).with_context(|| format!("the {what} is not text"));
    let authority = from_wire(reply.authority.context("the answer has no authority")?)?;
    authority.check()?;
    let cert_pem = text(reply.certificate_pem.into(), "certificate")?;
    authority.save(&args.data)?;
    Identity { ca_pem: authority.ca_pem, cert_pem, key_pem: request.key_pem }.save(&args.data)?;
    let config = Config {
        id: reply.id,
        name: args.name,
        cluster: reply.cluster,
        epoch: reply.epoch,
        listen: args.listen,
        advertise: args.advertise,
        timing: args.timing,
        snapshot_every: args.snapshot_every.unwrap_or_else(snapshot_every),
        addresses: Default::default(),
        trial: false,
    };
    config.save(&args.data)?;
    Ok(reply.id)
}
