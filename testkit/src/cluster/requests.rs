//! Requests to the cluster as its operator.

use std::process::Command;

use api::{
    client::{Client, new_request_id},
    proto::{CreateTenantRequest, IssueJoinTokenRequest},
};

use super::{Cluster, Stub};

impl Cluster {
    /// Returns a client that knows every controller and retries.
    ///
    /// # Errors
    /// When an endpoint is malformed.
    pub fn client(&self) -> anyhow::Result<Client> {
        self.client_of(&self.endpoints())
    }

    pub(super) fn client_of(&self, endpoints: &[String]) -> anyhow::Result<Client> {
        Ok(Client::new(endpoints, &self.access.ca_pem, &self.access.token)?)
    }

    /// Creates a tenant without specifying a quota.
    ///
    /// # Errors
    /// When the cloud refuses.
    pub async fn create_tenant(&self, name: &str) -> anyhow::Result<()> {
        let tenant = CreateTenantRequest { name: name.to_owned(), quota: Some(api::proto::Quota::UNLIMITED) };
        let call = |mut stub: Stub, request| async move { stub.create_tenant(request).await };
        self.client()?.mutate(new_request_id(), tenant, call).await?;
        Ok(())
    }

    /// Issues a one-time join token; `role` is `controller` or `agent`.
    ///
    /// # Errors
    /// When the cloud refuses.
    pub async fn join_token(&self, role: &str) -> anyhow::Result<String> {
        let asked = IssueJoinTokenRequest { role: role.to_owned(), valid_millis: 600_000 };
        let call = |mut stub: Stub, request| async move { stub.issue_join_token(request).await };
        Ok(self.client()?.mutate(new_request_id(), asked, call).await?.token)
    }

    /// Returns a `trefoil` command that acts as this cloud's operator and ignores the machine's own configuration.
    pub fn trefoil(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command
            .env("TREFOIL_ENDPOINTS", self.endpoints().join(","))
            .env("TREFOIL_TOKEN", &self.access.token)
            .env("TREFOIL_CA", self.root.join("ca.pem"))
            .env("TREFOIL_CONFIG", "/dev/null")
            .args(arguments);
        command
    }
}
