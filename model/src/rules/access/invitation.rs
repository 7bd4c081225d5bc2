//! What an invitation may do: the steps of `trefoil setup --join`, and no others (ADR 0083).

use crate::{
    BalancerCommand, CloudCommand, Command, Image, ImageCommand, ImageId, NodeCommand, Operation, ParameterCommand,
    Role, State, StoragePoolCommand, StoragePoolId, TenantCommand, TenantId, Token, UserCommand, setting,
};

/// Begins the name of a server's own operator, or of its token.
pub const SERVER_PREFIX: &str = "root.";
/// The tenant of the packaged images, and of the parameters by which servers take turns.
pub const TENANT: &str = "trefoil";
pub const TURN_PREFIX: &str = "setup-turn-";
/// The parameter that records that the packaged images were imported. An image that an operator deletes then stays deleted.
pub const IMAGES_IMPORTED: &str = "images-imported";
/// Validity of a one-time join token, which is used at once.
pub const JOIN_TOKEN_MILLIS: u64 = 600_000;
/// An invitation adds no controller beyond these, because a controller has all of the cloud's secrets.
pub const CONTROLLERS: usize = 3;

/// The calls that an invitation reaches. [`State::is_part_of_joining`] narrows those that change something.
pub const CALLS: [&str; 26] = [
    "CreateStoragePool",
    "CreateTenant",
    "CreateUser",
    "DeleteParameter",
    "FetchCephKeys",
    "GetCaller",
    "GetImage",
    "GetManagedCeph",
    "GetNode",
    "GetOffsite",
    "GetParameter",
    "GetUpload",
    "ImportImage",
    "IssueJoinToken",
    "ListNodes",
    "ListSettings",
    "ListStoragePools",
    "QuorumStatus",
    "RemoveNode",
    "SetBalancerImage",
    "SetParameter",
    "SetSetting",
    "SetStoragePool",
    "SetTextSetting",
    "ShareImage",
    "SwapManagedCeph",
];

impl State {
    pub(crate) fn is_part_of_joining(&self, invitation: &Token, command: &Command) -> bool {
        use {CloudCommand as C, ImageCommand as I, ParameterCommand as P};
        let is_ours = |tenant: &TenantId| self.tenants().get(tenant).is_some_and(|it| it.name == TENANT);
        let imports =
            |tenant: &TenantId| is_ours(tenant) && self.parameters().get(&(*tenant, IMAGES_IMPORTED.into())).is_none();
        let is_packaged = |id: &ImageId| self.images().get(id).is_some_and(|it: &Image| imports(&it.tenant));
        match command {
            Command::Cloud(C::IssueJoinToken { valid_millis, .. }) => *valid_millis <= JOIN_TOKEN_MILLIS,
            Command::Cloud(C::SetSetting { name, value }) => name == setting::TUNNEL_ENCRYPTION && *value == 1,
            Command::Cloud(C::Note { operation: Operation::FetchCephKeys { .. } })
            | Command::Image(I::EndUpload { .. }) => true,
            // What is left from a join whose answer was lost.
            Command::Node(NodeCommand::Remove { node, .. }) => {
                self.nodes().get(node).is_some_and(|it| it.address.is_empty())
            }
            Command::User(UserCommand::Create { name, role: Role::Operator, .. }) => {
                self.controllers().values().any(|it| {
                    !it.removed
                        && it.joined_at >= invitation.created_at
                        && name.strip_prefix(SERVER_PREFIX) == Some(&it.name)
                })
            }
            Command::Tenant(TenantCommand::Create { name, .. }) => name == TENANT,
            Command::Parameter(P::Set { tenant, key, .. }) if key == IMAGES_IMPORTED => is_ours(tenant),
            Command::Parameter(P::Set { tenant, key, .. } | P::Delete { tenant, key, .. }) => {
                is_ours(tenant) && key.starts_with(TURN_PREFIX)
            }
            Command::Image(I::ReserveUpload { tenant, .. } | I::Import { tenant, .. }) => imports(tenant),
            Command::Image(I::Share { image, .. }) => is_packaged(image),
            Command::Balancer(BalancerCommand::SetImage { image }) => {
                is_packaged(image) && self.cluster().director_image.is_none_or(|present| present == *image)
            }
            Command::StoragePool(command) => self.is_part_of_adding_disks(command),
            _ => false,
        }
    }

    fn is_part_of_adding_disks(&self, command: &StoragePoolCommand) -> bool {
        use StoragePoolCommand as S;
        let managed = self.cluster().managed_ceph.as_ref();
        let is_managed = |fsid: &String| managed.is_some_and(|it| it.fsid == *fsid);
        let has_managed = |id: &StoragePoolId| self.storage_pools().get(id).is_some_and(|it| is_managed(&it.fsid));
        match command {
            // Only a restored site gets a new Ceph in the place of its old one.
            S::SetManaged { ceph } => managed.is_none_or(|old| {
                let is_restored = self.offsite().is_some_and(|it| it.restored_from.is_some());
                (old.fsid == ceph.fsid || is_restored) && (ceph.encrypts_disks || !old.encrypts_disks)
            }),
            S::Create { fsid, .. } | S::Refound { fsid, .. } => is_managed(fsid),
            S::Set { pool, weight_milli: None, closed: None, .. } | S::SetDefault { pool } => has_managed(pool),
            S::Set { .. } | S::Delete { .. } | S::ForgetManaged | S::CreateNfs { .. } | S::SetImagePool { .. } => false,
        }
    }

    /// Returns the name of a server's operator, or of its token.
    pub fn server_credential(server: &str) -> String {
        format!("{SERVER_PREFIX}{server}")
    }
}
