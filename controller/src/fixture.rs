//! Test fixture: a cloud of one controller that does not listen.

use std::sync::Arc;

use api::{
    client::{REQUEST_KEY, TOKEN_KEY},
    tls::{CertificateAuthority, Credentials, Identity},
};
use model::{Actor, CloudCommand, Command, Reply, RequestId};
use raft::Replica;

use crate::{
    config::{Config, Timing},
    console,
    core::{Core, authority::Authorities, caller},
    http::Api,
    setup::init::{self, InitArgs, replica_config},
};

pub(crate) struct Fixture {
    pub core: Arc<Core>,
    /// Token of the first user, an operator.
    pub token: String,
    _directory: tempfile::TempDir,
}

impl Fixture {
    pub async fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("data");
        let args = InitArgs {
            data: data.clone(),
            name: "c1".into(),
            listen: ([127, 0, 0, 1], 0).into(),
            advertise: "127.0.0.1:7470".into(),
            operator: "root".into(),
            timing: Timing::Lan,
            snapshot_every: None,
        };
        let token = init::init(args).await.unwrap().operator_token;
        let config = Config::load(&data).unwrap();
        let identity = Identity::load(&data).unwrap().unwrap();
        let authority = CertificateAuthority::load(&data).unwrap().unwrap();
        let credentials = Credentials::new(identity).unwrap();
        let replica = Replica::open(replica_config(&config, data.clone(), &credentials)).await.unwrap();
        let core = Arc::new(Core::new(replica, Authorities::new(data, authority).unwrap(), credentials));
        // Succeeds only once this controller leads.
        core.propose(Actor::System, Command::Cloud(CloudCommand::PauseRecovery { paused: false })).await.unwrap();
        Self { core, token, _directory: directory }
    }

    /// Returns HTTP/JSON and the console of this controller.
    pub fn api(&self) -> Api {
        Api::new(&self.core, console::PAGES).unwrap()
    }

    /// Returns the last applied log index.
    pub fn index(&self) -> u64 {
        self.core.replica.read_indexed(|_, index| index)
    }

    pub async fn operator(&self, command: Command) -> Reply {
        self.done(Actor::System, command).await
    }

    /// Builds a call as the gate passes it on.
    pub async fn call<T>(&self, token: &str, id: RequestId, body: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(body);
        request.metadata_mut().insert(TOKEN_KEY, format!("Bearer {token}").parse().unwrap());
        request.metadata_mut().insert(REQUEST_KEY, id.to_string().parse().unwrap());
        let caller = caller::authenticate(&self.core, request.metadata()).await.unwrap();
        let token = caller::token_of(request.metadata()).unwrap();
        request.extensions_mut().insert(crate::auth::gate::Admitted { core: self.core.clone(), caller, token });
        request
    }

    pub async fn done(&self, actor: Actor, command: Command) -> Reply {
        let committed = self.core.propose(actor, command).await.unwrap();
        self.core.applied(committed.index).await.unwrap();
        committed.applied.unwrap()
    }
}
