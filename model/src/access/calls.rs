//! Who may make each call of the public API. Reads and calls to the quorum have no command, so only this table guards
//! them.

use crate::{Right, Role, Scope, TenantId};

/// What a call requires of its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallRight {
    /// Any user, also with a token that only reads. Signing in and out count as reading.
    Read,
    /// Reads what belongs to no tenant: auditors and operators.
    ReadAll,
    /// Reads what not even auditors see.
    ReadAsOperator,
    /// Any user, with a token of full scope.
    Tokens,
    /// Scalers and above.
    Scaler,
    /// Members and above. Consoles and image downloads change nothing, but expose too much for readers.
    Member,
    /// Admins and operators. Members are refused with the call's command.
    Admin,
    /// Operators. Members and admins are refused with the call's command.
    OperatorCommand,
    /// Operators. The call acts on the quorum or on a host, so all others are refused before it begins.
    Operator,
}

/// Every call, by its right.
#[rustfmt::skip]
pub const CALLS: [(CallRight, &[&str]); 9] = [
    (CallRight::Read, &[
        "GetVm", "ListVms", "StreamVms", "GetGuest", "ListNetworks", "GetNetwork", "ListBalancers", "GetBalancer",
        "ListSecurityGroups", "GetSecurityGroup", "ExplainTraffic", "ListFloatingIps", "ListGateways", "ListImages",
        "GetImage", "GetUpload", "GetParameter", "ListParameters", "Watch", "GetBill", "ListPrices", "GetSeller",
        "ListInvoices", "GetInvoice", "ListAlerts", "ListAudit", "GetVmHistory", "ListTenants", "ListUsers",
        "GetCaller", "DeleteToken", "SignIn", "ListFlavors", "ListSettings", "GetTag", "ListTags", "ListTemplates",
        "ServerReflectionInfo", "ListVolumes", "GetVolume", "ListVolumeSnapshots", "GetVolumeSnapshot",
        "ListStoragePools", "ListDeviceClasses", "GetDeviceClass", "ListReceivers",
        "GetBackup", "PreviewBackupSchedule",
        "GetVmDefaults", "GetBackupSchedule", "ListCatalogue", "ListTasks", "ListSshKeys", "GetVmStats",
        "GetBalancerStats", "ListTopVms", "CountVms",
        "ListDeletedVms",
        "ListNetworkAcls", "GetNetworkAcl", "ListLabels", "ListKeyPairs", "GetKeyPair", "ListAccessKeys",
        "DeleteAccessKey", "ListZones", "ListSubnets", "GetSubnet", "ListRouteTables", "GetRouteTable",
        "ListInternetGateways", "GetInternetGateway", "ListNatGateways", "ListDeletedNatGateways", "GetNatGateway",
        "ListLaunchTemplates", "GetLaunchTemplate", "ListTemplateVersions", "GetTemplateVersion", "ListScalingGroups",
        "GetScalingGroup",
        "ListTargetGroups", "GetTargetGroup",
    ]),
    (CallRight::ReadAll, &[
        "ExplainVm", "GetFloatingPool", "ListNodes", "GetNode", "GetDrain", "SuggestMoves", "GetRecovery",
        "ListSetAside", "QuorumStatus", "GetStoragePool", "ListBills", "GetNodeStats",
        "ListSilences", "ListNodeRuns", "GetNodeRun", "GetOffsite",
    ]),
    (CallRight::ReadAsOperator, &[
        "GetAuthority",
    ]),
    (CallRight::Tokens, &[
        "CreateToken", "RenewToken",
        "CreateAccessKey",
    ]),
    (CallRight::Scaler, &[
        "LeaveBalancer", "GrowBalancer",
    ]),
    (CallRight::Member, &[
        "CreateVm", "CreateVms", "SetVmPower", "ResizeVm", "SetVm", "RebootVm", "BackUpVm", "SetVmBackup", "CopyVmDisk",
        "RevertVm", "DeleteVmSetAside", "AddVmDisk", "GrowVmDisk", "RemoveVmDisk", "SetVmDiskLimit", "SetVmHardware",
        "SetVmCloudInit", "SetVmRecovery", "RecoverVm", "DeleteVm", "ConsoleLog", "FollowConsole", "SendConsoleInput",
        "SetVmPassword", "CreateNetwork", "DeleteNetwork", "CreateBalancer", "SetBalancer", "JoinBalancer",
        "ScaleBalancer", "DeleteBalancer", "CreateSecurityGroup", "SetSecurityGroup", "DeleteSecurityGroup",
        "SetVmSecurityGroups", "SetVmRates", "AddVmNic", "RemoveVmNic", "CreateFloatingIp", "SetFloatingIp",
        "DeleteFloatingIp", "SetGateway", "ImportImage", "ExportImage", "DeleteImage", "ShareImage", "AbortUpload",
        "RehearseBackup", "EndRehearsal", "SetParameter", "DeleteParameter", "OpenScreen", "SetTag", "DeleteTag",
        "CreateVolume", "AttachVolume", "DetachVolume", "GrowVolume", "BackUpVolume", "DeleteVolume",
        "CreateVolumeSnapshot", "DeleteVolumeSnapshot", "MoveVmDisk",
        "SetVmOptions", "GetVmUserData",
        "CloneVm", "InsertVmCdrom", "EjectVmCdrom", "SetVmBootOrder", "SetBackupSchedule", "RestoreBackup", "SetImage",
        "FetchImage", "ConvertImage", "AddSshKey", "DeleteSshKey", "ListBackupFiles", "ReadBackupFile", "ExportBackup",
        "SetVolumeBackup",
        "RetireVolume", "SetVolume", "EditSecurityRules", "SetNetworkAcl", "AttachFloatingIp", "DetachFloatingIp",
        "ReleaseFloatingIp", "CreateImage", "RetireImage", "ChangeLabels", "CreateKeyPair", "DeleteKeyPair",
        "CreateRoutedNetwork", "CreateDefaultNetwork", "DeleteEmptyNetwork", "CreateSubnet", "SetSubnet",
        "DeleteSubnet", "CreateRouteTable", "CreateRoute", "DeleteRoute", "AssociateRouteTable",
        "DisassociateRouteTable", "DeleteRouteTable", "CreateInternetGateway", "AttachInternetGateway",
        "DetachInternetGateway", "DeleteInternetGateway", "CreateNatGateway", "DeleteNatGateway",
        "CreateLaunchTemplate", "DeleteLaunchTemplate", "AddTemplateVersion", "SetDefaultTemplateVersion",
        "DeleteTemplateVersions", "CreateScalingGroup", "ChangeScalingGroup", "RemoveGroupMembers",
        "DeleteScalingGroup", "RefreshScalingGroup", "CancelRefresh", "CopyImage",
        "CreateTargetGroup", "SetTargetGroup", "AddTargets", "RemoveTargets", "DeleteTargetGroup",
        "CreateGroupBalancer", "ConfigureBalancer", "CreateListener", "SetListener", "DeleteListener",
    ]),
    (CallRight::Admin, &[
        "CreateUser", "DeleteUser", "CreateReceiver", "ConfirmReceiver", "TestReceiver", "DeleteReceiver",
    ]),
    (CallRight::OperatorCommand, &[
        "MigrateVm", "CancelMigration", "SetBalancerImage", "SetUplink", "SetFloatingPool", "SetPrice", "SetSeller",
        "CloseInvoice", "CreateCredit", "DeleteCredit",
        "CreateTenant", "SetQuota", "DeleteTenant", "CreateFlavor", "DeleteFlavor",
        "SetSetting", "SetTextSetting", "LabelNode", "CordonNode", "DrainNode", "RemoveNode", "MaintainNode",
        "PauseRecovery", "EndRebuilding", "IssueJoinToken", "CreateTemplate", "DeleteTemplate", "ArmRecovery",
        "EndRefounding",
        "CreateStoragePool", "SetStoragePool", "DeleteStoragePool",
        "CreateDeviceClass", "SetDeviceClass", "SetDeviceQuota", "AddDeviceUnit", "RemoveDeviceUnit", "DeleteDeviceClass",
        "CreateSilence", "DeleteSilence", "CancelNodeRun", "PinVm", "UnsetOffsite", "SyncOffsite", "MapOffsitePool",
    ]),
    (CallRight::Operator, &[
        "RebootNode", "SaveSetAside", "DeleteSetAside", "QuorumCheck", "BackUpQuorum", "UpgradeQuorum", "AddVoter",
        "RemoveController", "TransferLeader", "AcceptClock", "ExchangeAuthority", "CreateInvitation", "StartNodeRun",
        "SetOffsite", "FetchOffsite",
    ]),
];

impl CallRight {
    /// Returns the right of a call.
    ///
    /// A call that this version lacks counts as a read if its name says so. A reader's newer client is then told that
    /// the call is not implemented, as a member's is.
    pub fn of(call: &str) -> Self {
        match CALLS.iter().find(|(_, calls)| calls.contains(&call)) {
            Some((right, _)) => *right,
            None if ["Get", "List", "Explain"].iter().any(|verb| call.starts_with(verb)) => Self::Read,
            None => Self::Member,
        }
    }

    /// Returns the lowest role that has this right. Its tenant stands for any tenant.
    pub fn least_role(self) -> Role {
        let any = TenantId(0);
        match self {
            Self::Read | Self::Tokens => Role::Reader(any),
            Self::Scaler => Role::Scaler(any),
            Self::Member => Role::Member(any),
            Self::Admin => Role::Admin(any),
            Self::ReadAll => Role::Auditor,
            Self::ReadAsOperator | Self::OperatorCommand | Self::Operator => Role::Operator,
        }
    }

    /// Tells whether the role must be checked before the call begins, because no command's right does that in time.
    pub fn is_checked_first(self) -> bool {
        matches!(self, Self::ReadAll | Self::ReadAsOperator | Self::Operator)
    }

    fn reads(self) -> bool {
        matches!(self, Self::Read | Self::ReadAll | Self::ReadAsOperator)
    }
}

impl Role {
    /// Tells whether a token of this role and scope may send the call's message. It limits the roles below a member,
    /// and the narrow scopes.
    pub fn reaches(self, scope: Scope, call: &str) -> bool {
        let needed = || CallRight::of(call);
        match (scope, self.right()) {
            (Scope::Metrics, _) => false,
            (Scope::Link, _) => call == "SignIn",
            (Scope::Read, _) => needed().reads(),
            (Scope::All, Right::User) => needed().reads() || needed() == CallRight::Tokens,
            (Scope::All, Right::Scaler) => {
                needed().reads() || matches!(needed(), CallRight::Tokens | CallRight::Scaler)
            }
            (Scope::All, _) => true,
        }
    }

    /// Tells whether the role is high enough for a call that it reaches.
    pub fn has(self, needed: CallRight) -> bool {
        match needed.least_role() {
            Self::Reader(_) | Self::Scaler(_) | Self::Member(_) => true,
            Self::Auditor => self.tenant().is_none(),
            least @ (Self::Admin(_) | Self::Operator) => least.right() <= self.right(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_right_admits_its_roles() {
        let own = TenantId(1);
        let roles =
            [Role::Reader(own), Role::Scaler(own), Role::Member(own), Role::Admin(own), Role::Auditor, Role::Operator];
        let admitted = |call: &str, scope: Scope| {
            let narrowed = |role: &Role| role.within(scope);
            let may = |role: &&Role| narrowed(role).reaches(scope, call) && narrowed(role).has(CallRight::of(call));
            roles.iter().filter(may).map(Role::to_string).collect::<Vec<_>>().join(" ")
        };
        let all = "reader scaler member admin auditor operator";
        for (call, with_full_scope, with_read_scope) in [
            ("ListVms", all, all),
            ("ListWhatComesLater", all, all),
            ("ListNodes", "auditor operator", "auditor operator"),
            ("GetAuthority", "operator", ""),
            ("CreateToken", all, ""),
            ("GrowBalancer", "scaler member admin operator", ""),
            ("ConsoleLog", "member admin operator", ""),
            ("CreateUser", "admin operator", ""),
            ("CreateTenant", "operator", ""),
            ("BackUpQuorum", "operator", ""),
        ] {
            assert_eq!(admitted(call, Scope::All), with_full_scope, "{call}");
            assert_eq!(admitted(call, Scope::Read), with_read_scope, "{call}");
            assert_eq!(admitted(call, Scope::Metrics) + &admitted(call, Scope::Link), "", "{call}");
        }
    }
}
