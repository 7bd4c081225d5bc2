/// What the CLI prints as JSON. Messages that carry bytes are not among them.
const PRINTED: &[&str] = &[
    "AuthorityReply",
    "Bill",
    "BillLine",
    "Alert",
    "ListAlertsReply",
    "Seller",
    "Credit",
    "Invoice",
    "ListInvoicesReply",
    "ListAuditReply",
    "AuditRecord",
    "AuditChange",
    "Token",
    "ControllerStatus",
    "CreateUserReply",
    "Guest",
    "Login",
    "Image",
    "ImageNeeds",
    "IssueJoinTokenReply",
    "ListImagesReply",
    "ExplainVmReply",
    "NodeVerdict",
    "FailedCheck",
    "Balancer",
    "BalancerServer",
    "Scaling",
    "ListBalancersReply",
    "FloatingIp",
    "SecurityGroup",
    "ListSecurityGroupsReply",
    "ExplainTrafficReply",
    "ListFloatingIpsReply",
    "FloatingPool",
    "ListNetworksReply",
    "ListNodesReply",
    "ListPricesReply",
    "ListSetAsideReply",
    "ListSettingsReply",
    "ListParametersReply",
    "ListFlavorsReply",
    "ListTenantsReply",
    "ListUsersReply",
    "ListVmsReply",
    "DrainStatus",
    "Left",
    "Loss",
    "LostNode",
    "Migration",
    "HostBridge",
    "Network",
    "Nic",
    "Node",
    "Orphan",
    "Price",
    "Probe",
    "Progress",
    "BrokenRule",
    "QuorumCheckReply",
    "QuorumStatusReply",
    "Quota",
    "ReadAt",
    "RecoveryStatus",
    "Rebuilding",
    "Rehearsal",
    "Rehearsed",
    "SetAside",
    "Setting",
    "SuggestMovesReply",
    "Suggestion",
    "SuspectNode",
    "Parameter",
    "Flavor",
    "Tenant",
    "UnaskedNode",
    "UpgradeQuorumReply",
    "User",
    "Vm",
    "VmBackups",
    "VmUsage",
    "Waiting",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(["proto/trefoil.proto"], ["proto"])?;
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), prost::Message::encode_to_vec(&descriptors))?;
    let mut servers =
        tonic_prost_build::configure().bytes(".").build_client(false).codec_path("crate::codec::ServerCodec");
    for message in PRINTED {
        servers = servers.type_attribute(format!(".trefoil.v1.{message}"), "#[derive(serde::Serialize)]");
    }
    servers.compile_fds(descriptors.clone())?;
    let folder = out.join("clients");
    std::fs::create_dir_all(&folder)?;
    let clients = tonic_prost_build::configure().build_server(false).out_dir(folder);
    clients.extern_path(".trefoil.v1", "crate::proto").compile_fds(descriptors)?;
    Ok(())
}
