//! Log entries, their commands, replies and rejections.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::frozen::{
    Capacity, Cidr, Consistency, ControllerId, Digest, Held, HypervisorKind, ImageFormat, ImageId, JoinRole, NetworkId,
    NodeId, NodeSummary, Phase, Quota, Recovery, RequestId, Role, TenantId, Timestamp, Verdict, VmId, Wanted,
};

pub use noun::Noun;

mod noun;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub at: Timestamp,
    pub request: Option<Request>,
    pub actor: Actor,
    pub command: Command,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    pub id: RequestId,
    pub body: [u8; 16],
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Actor {
    User { name: String, role: Role },
    Node(NodeId),
    System,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    Tenant(TenantCommand),
    Operator(OperatorCommand),
    Node(NodeCommand),
    Planner(PlannerCommand),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TenantCommand {
    CreateVm {
        tenant: TenantId,
        name: String,
        image: ImageId,
        template: String,
        network: NetworkId,
        ssh_keys: Vec<String>,
        user_data: String,
        recovery: Recovery,
        priority: u8,
    },
    SetVmRecovery {
        vm: VmId,
        recovery: Recovery,
        priority: u8,
    },
    SetVmPower {
        vm: VmId,
        wanted: Wanted,
        stop_grace_millis: u64,
    },
    BackUpVm {
        vm: VmId,
        full: bool,
    },
    SetVmBackup {
        vm: VmId,
        every_millis: u64,
        keep: u32,
        full_every: u32,
    },
    RebootVm {
        vm: VmId,
    },
    DeleteVm {
        vm: VmId,
        force: bool,
    },
    CreateNetwork {
        tenant: TenantId,
        name: String,
        range: Cidr,
    },
    DeleteNetwork {
        network: NetworkId,
    },
    ImportImage {
        tenant: TenantId,
        name: String,
        format: ImageFormat,
        size_bytes: u64,
        virtual_bytes: u64,
        digest: Digest,
        replicas: Vec<NodeId>,
    },
    DeleteImage {
        image: ImageId,
    },
    SetTag {
        tenant: TenantId,
        key: String,
        value: String,
        expected: Option<u64>,
    },
    DeleteTag {
        tenant: TenantId,
        key: String,
        expected: Option<u64>,
    },
    RehearseBackup {
        image: ImageId,
        limit_millis: u64,
        expect: String,
    },
    EndRehearsal {
        image: ImageId,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperatorCommand {
    CreateTenant { name: String, quota: Quota },
    SetQuota { tenant: TenantId, quota: Quota },
    DeleteTenant { tenant: TenantId },
    CreateUser { name: String, role: Role, token: Digest },
    DeleteUser { name: String },
    CreateTemplate { name: String, size: Capacity, weight_milli: u64 },
    DeleteTemplate { name: String },
    SetSetting { name: String, value: u64 },
    SetPrice { nano_per_hour: u64, from: Timestamp },
    IssueJoinToken { token: Digest, role: JoinRole, valid_millis: u64 },
    CordonNode { node: NodeId, cordoned: bool },
    DrainNode { node: NodeId },
    MaintainNode { node: NodeId, maintenance: bool },
    ArmRecovery { armed: bool },
    MigrateVm { vm: VmId, to: NodeId },
    CancelMigration { vm: VmId },
    RemoveNode { node: NodeId, force: bool },
    RaiseLevel { level: u32 },
    EndRefounding,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeCommand {
    Attach { node: NodeId, address: String, underlay: IpAddr, hypervisor: HypervisorKind, capacity: Capacity },
    ReportVms { node: NodeId, incarnation: u64, reports: Vec<VmReport> },
    ReportImages { node: NodeId, incarnation: u64, reports: Vec<ImageReport> },
    ReportBackups { node: NodeId, incarnation: u64, reports: Vec<BackupReport> },
    ReportMoves { node: NodeId, incarnation: u64, reports: Vec<MoveReport> },
    Summarise { node: NodeId, incarnation: u64, summary: NodeSummary },
    ReportRehearsals { node: NodeId, incarnation: u64, reports: Vec<RehearsalReport> },
    TakeStock { node: NodeId, incarnation: u64, guests: Vec<(VmId, Held)> },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmReport {
    pub vm: VmId,
    pub epoch: u64,
    pub attempt: u32,
    pub phase: Phase,
    pub rebooted: u32,
    pub reason: String,
    pub retry: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupReport {
    pub vm: VmId,
    pub epoch: u64,
    pub number: u32,
    pub outcome: Result<BackupMade, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupMade {
    pub digest: Digest,
    pub size_bytes: u64,
    pub virtual_bytes: u64,
    pub age_millis: u64,
    pub consistency: Consistency,
    pub parent: Option<Digest>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RehearsalReport {
    pub image: ImageId,
    pub epoch: u64,
    pub verdict: Verdict,
    pub took_millis: u64,
    pub reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveReport {
    pub vm: VmId,
    pub epoch: u64,
    pub outcome: MoveOutcome,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveOutcome {
    Left,
    Arrived,
    Failed(String),
    Nothing,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageReport {
    pub digest: Digest,
    pub good: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlannerCommand {
    Found { cluster: String, controller: String, address: String, operator: String, token: Digest },
    JoinController { token: Digest, name: String, address: String },
    RetireController { controller: ControllerId },
    JoinNode { token: Digest, name: String },
    BindCertificate { node: NodeId, certificate: Digest },
    PlaceVm { vm: VmId, node: NodeId },
    MigrateVm { vm: VmId, to: NodeId },
    DeferVm { vm: VmId, reason: String },
    RetryVm { vm: VmId },
    ExpireVm { vm: VmId },
    SetNodeSilent { node: NodeId, incarnation: u64, silent: bool },
    DeclareLost { node: NodeId, incarnation: u64 },
    RecoverVm { vm: VmId, epoch: u64 },
    BackUpDueVm { vm: VmId },
    AddReplica { image: ImageId, node: NodeId },
    PlaceRehearsal { image: ImageId, node: NodeId },
    ExpireRehearsal { image: ImageId },
    SetNodeClock { node: NodeId, drifts: bool },
    Refound { epoch: u64, controller: ControllerId, name: String, address: String, operator: Option<(String, Digest)> },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    Done,
    Tenant(TenantId),
    Vm(VmId),
    Network(NetworkId),
    Image(ImageId),
    Node(NodeId),
    Controller(ControllerId),
    Incarnation(u64),
    Version(u64),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    #[error("{noun} '{name}' does not exist")]
    NotFound { noun: Noun, name: String },
    #[error("{noun} '{name}' exists already")]
    Exists { noun: Noun, name: String },
    #[error("{field} is '{value}', but must be {allowed}")]
    Invalid { field: String, value: String, allowed: String },
    #[error("{noun} '{name}' is in use: {by}")]
    InUse { noun: Noun, name: String, by: String },
    #[error("the quota of {tenant} allows {limit} {what}, {used} are used and {asked} more were asked for")]
    Quota { tenant: String, what: String, limit: u64, used: u64, asked: u64 },
    #[error("{node} has no room: {reason}")]
    NoRoom { node: String, reason: String },
    #[error("the version of tag '{key}' is {actual}, not the expected {expected}")]
    Version { key: String, expected: u64, actual: u64 },
    #[error("the request id was used before with another request")]
    RequestReused,
    #[error("the join token is unknown, expired or used")]
    BadToken,
    #[error("{0} may not do this")]
    Forbidden(String),
    #[error("it is about an earlier state: {0}")]
    Stale(String),
    #[error("nothing is recovered from lost hosts now: {0}")]
    Halted(String),
    #[error("network '{network}' has no free address")]
    NoAddress { network: String },
}
