//! Key pairs: a tenant's public SSH keys.

use api::{error::ApiError, proto, seed};
use model::{Command, KeyPair, KeyPairCommand, State};

use super::{label, ssh_key::fingerprint};
use crate::{
    core::caller::Caller,
    service::{Service, call::Call, resolve},
};

impl Service {
    pub(in crate::service) async fn key_pair_list(
        &self,
        call: Call<proto::ListRequest>,
    ) -> Result<proto::ListKeyPairsReply, ApiError> {
        let (key_pairs, next, read_at) = self.page_of(call, view).await?;
        Ok(proto::ListKeyPairsReply { key_pairs, next, read_at: Some(read_at) })
    }
}

pub(in crate::service) fn create(
    state: &State,
    caller: &Caller,
    body: &proto::CreateKeyPairRequest,
) -> Result<Command, ApiError> {
    let tenant = resolve::tenant(state, caller, &body.tenant)?.id;
    let keys = seed::keys_in("public_key", &body.public_key).map_err(|refusal| refusal.about("public_key"))?;
    let [public_key] = <[String; 1]>::try_from(keys).map_err(|keys| {
        ApiError::invalid(format!("public_key has {} keys, but must be one", keys.len())).about("public_key")
    })?;
    Ok(Command::KeyPair(KeyPairCommand::Create { tenant, name: body.name.clone(), public_key }))
}

pub(in crate::service) fn delete(state: &State, caller: &Caller, body: &proto::NamedRef) -> Result<Command, ApiError> {
    let key_pair = resolve::id::<KeyPair>(state, caller, &body.tenant, &body.name)?;
    Ok(Command::KeyPair(KeyPairCommand::Delete { key_pair }))
}

pub(in crate::service) fn view(state: &State, row: &KeyPair) -> proto::KeyPair {
    proto::KeyPair {
        revision: state.revision(row),
        id: row.id.to_string(),
        tenant: crate::service::view::tenant_name(state, row.tenant),
        name: row.name.clone(),
        public_key: row.public_key.clone(),
        fingerprint: fingerprint(&row.public_key),
        created_at_millis: row.created_at.0,
        labels: label::view(state, row),
    }
}
