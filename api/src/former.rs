//! Translates between the words of release 9801565 and today's, for controllers and clients.
//!
//! A template is now a flavor, a tag a parameter, the brake a pause of automatic recovery, and a refounding a rebuilding.

#![allow(deprecated)]

use prost::Message;
use tonic::{IntoRequest, Request};

use crate::{
    error::ApiError,
    proto::{CreateVmRequest, RebootVmRequest, RecoveryStatus, Refounding, VmRef},
};

/// The settings that were renamed: the former name, then today's.
pub const SETTINGS: [(&str, &str); 4] = [
    ("brake-window-millis", model::setting::PAUSE_WINDOW),
    ("brake-share-permille", model::setting::PAUSE_SHARE),
    ("brake-count", model::setting::PAUSE_COUNT),
    ("tenant-tags", model::setting::TENANT_PARAMETERS),
];

/// Converts a message to its former or present counterpart, which has the same field numbers and types.
///
/// # Errors
/// `internal`, when the two are not counterparts.
pub fn renamed<T: Message + Default>(message: &impl Message) -> Result<T, ApiError> {
    T::decode(&*message.encode_to_vec())
        .map_err(|error| ApiError::internal(format!("a message does not fit its counterpart: {error}")))
}

/// Returns the flavor that the request names, in either field.
///
/// # Errors
/// When the two fields name different flavors.
pub fn flavor(request: &CreateVmRequest) -> Result<&str, ApiError> {
    match (request.flavor.as_str(), request.template.as_str()) {
        (flavor, "") | ("", flavor) => Ok(flavor),
        (flavor, template) if flavor == template => Ok(flavor),
        (flavor, template) => {
            Err(ApiError::invalid(format!("template is '{template}', but must be empty when flavor is '{flavor}'")))
        }
    }
}

/// Fills the deprecated fields from their successors.
pub fn with_brake(status: RecoveryStatus) -> RecoveryStatus {
    let brake = match status.automatic.as_str() {
        "active" => "armed",
        "paused-by-losses" => "frozen",
        _ => "disarmed",
    };
    let refounding = status.rebuilding.clone();
    let refounding =
        refounding.map(|it| Refounding { at_millis: it.at_millis, awaited: it.awaited, orphans: it.orphans });
    RecoveryStatus {
        brake: brake.into(),
        frozen_at_millis: status.paused_at_millis,
        frozen_lost: status.paused_lost,
        refounding,
        ..status
    }
}

/// Lets `reboot_vm` take its former request, which resets the machine at once.
impl IntoRequest<RebootVmRequest> for VmRef {
    fn into_request(self) -> Request<RebootVmRequest> {
        IntoRequest::<RebootVmRequest>::into_request(Request::new(self))
    }
}

impl IntoRequest<RebootVmRequest> for Request<VmRef> {
    fn into_request(self) -> Request<RebootVmRequest> {
        self.map(|VmRef { tenant, vm }| RebootVmRequest { tenant, vm, grace_millis: 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::Rebuilding;

    #[test]
    fn a_pause_by_losses_during_a_rebuilding_has_its_former_words() {
        let status = with_brake(RecoveryStatus {
            automatic: "paused-by-losses".into(),
            paused_at_millis: 7,
            paused_lost: 3,
            rebuilding: Some(Rebuilding { at_millis: 5, awaited: vec!["alpha".into()], orphans: Vec::new() }),
            ..RecoveryStatus::default()
        });
        assert_eq!((status.brake.as_str(), status.frozen_at_millis, status.frozen_lost), ("frozen", 7, 3));
        assert_eq!(status.refounding, Some(renamed(&status.rebuilding.unwrap()).unwrap()));
    }
}
