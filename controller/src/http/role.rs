//! The minimum role that each call needs, for the API's description. `gate` and `model::access` enforce it.

use model::{Role, Scope, TenantId};

use crate::access::Caller;

/// Calls that a member may not make, grouped by the lowest role that may make them.
pub(super) const ABOVE_MEMBERS: [(Role, &str); 3] = [
    (Role::Admin(TenantId(0)), "CreateUser DeleteUser"),
    (Role::Auditor, "ExplainVm GetFloatingPool ListNodes GetNode GetDrain SuggestMoves GetRecovery QuorumStatus"),
    (
        Role::Operator,
        "MigrateVm CancelMigration SetBalancerImage SetUplink SetFloatingPool SetPrice SetSeller CloseInvoice CreateCredit \
         CreateTenant SetQuota DeleteTenant CreateFlavor DeleteFlavor SetSetting CordonNode DrainNode RemoveNode MaintainNode \
         LabelNode RebootNode PauseRecovery IssueJoinToken QuorumCheck",
    ),
];

pub(super) fn least(method: &str) -> Role {
    let any = TenantId(0);
    let reaches = |role: &Role| {
        let caller = Caller {
            name: Default::default(),
            role: *role,
            scope: Scope::All,
            token: Default::default(),
            fingerprint: 0,
        };
        caller.must_reach(method).is_ok()
    };
    let listed =
        ABOVE_MEMBERS.iter().find(|(_, calls)| calls.split(' ').any(|call| call == method)).map(|(role, _)| *role);
    listed.or_else(|| [Role::Reader(any), Role::Scaler(any)].into_iter().find(reaches)).unwrap_or(Role::Member(any))
}
