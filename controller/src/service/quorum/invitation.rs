//! Invitations for `trefoil setup --join` (ADR 0083).

use api::{
    error::{ApiError, ErrorCode},
    invitation, proto,
};
use model::{Scope, State, UserCommand, level};

use crate::service::{Service, call::Call};

/// The limits of join tokens hold for invitations too.
const VALID_MILLIS: std::ops::RangeInclusive<u64> = 1000..=7 * 86_400_000;

impl Service {
    pub(in crate::service) async fn invitation_create(
        &self,
        call: Call<proto::CreateInvitationRequest>,
    ) -> Result<proto::Invitation, ApiError> {
        let (user, valid_millis, keeps_access) = (&call.caller.name, call.body.valid_millis, call.body.keep_access);
        if !VALID_MILLIS.contains(&valid_millis) {
            return Err(ApiError::must_be("valid_millis", valid_millis, "from 1s to 7d"));
        }
        // The name follows from the request id, so that a retry is the same request.
        let token_name = format!("join-{:.8}", blake3::hash(&call.id()?.0.to_le_bytes()).to_hex().as_str());
        let make = |state: &State, token| {
            // What a user creates expires with that user, and the new machine would lose its client.
            if state.users().get(user).is_some_and(|user| user.expires_at.is_some()) {
                let remedy = "use an operator who does not, such as root on a controller";
                return Err(ErrorCode::Precondition.error(format!("user '{user}' expires: {remedy}")));
            }
            Ok(UserCommand::CreateToken {
                name: token_name.clone(),
                scope: if keeps_access || state.quorum().level < level::V5 { Scope::All } else { Scope::Join },
                token,
                valid_millis: Some(valid_millis),
            })
        };
        let secret = self.issue(&call, &token_name, make).await?.token;
        let token = invitation::encode(&self.core.addresses(), &self.core.credentials.identity().ca_pem, &secret);
        let command = format!("trefoil setup --join {token}{}", if keeps_access { " --keep-access" } else { "" });
        Ok(proto::Invitation { command, token, token_name, valid_millis })
    }
}
