//! The kinds of ids, each with its prefixes and error codes.

/// A kind of id.
pub(crate) struct Kind {
    pub prefix: &'static str,
    /// The prefix of native ids; empty for a part, which has none.
    pub native: &'static str,
    /// The resource type, as in tags.
    pub resource: &'static str,
    /// The error code for an id that nothing has.
    pub missing: &'static str,
    /// The error code for a text that is no id.
    pub malformed: &'static str,
}

macro_rules! kinds {
    ($($NAME:ident = $prefix:literal $native:literal $noun:literal $resource:literal $missing:literal $malformed:literal;)*) => {
        $(pub(crate) const $NAME: Kind = Kind { native: $native, ..Kind::part($prefix, $resource, $missing, $malformed) };)*
        /// Each kind with its native noun.
        pub(crate) const KINDS: &[(&str, &Kind)] = &[$(($noun, &$NAME)),*];
    };
}

kinds! {
    INSTANCE = "i" "vm" "vm" "instance" "InvalidInstanceID.NotFound" "InvalidInstanceID.Malformed";
    VPC = "vpc" "net" "network" "vpc" "InvalidVpcID.NotFound" "InvalidVpcID.Malformed";
    SUBNET = "subnet" "subnet" "subnet" "subnet" "InvalidSubnetID.NotFound" "InvalidSubnetID.Malformed";
    SECURITY_GROUP = "sg" "sg" "security-group" "security-group" "InvalidGroup.NotFound" "InvalidGroupId.Malformed";
    IMAGE = "ami" "img" "image" "image" "InvalidAMIID.NotFound" "InvalidAMIID.Malformed";
    VOLUME = "vol" "vol" "volume" "volume" "InvalidVolume.NotFound" "InvalidVolumeID.Malformed";
    SNAPSHOT = "snap" "vsnap" "volume-snapshot" "snapshot" "InvalidSnapshot.NotFound" "InvalidSnapshotID.Malformed";
    ADDRESS = "eipalloc" "fip" "floating-ip" "elastic-ip" "InvalidAllocationID.NotFound" "InvalidAllocationID.Malformed";
    KEY_PAIR = "key" "key" "key-pair" "key-pair" "InvalidKeyPair.NotFound" "InvalidParameterValue";
    ROUTE_TABLE = "rtb" "rtb" "route-table" "route-table" "InvalidRouteTableID.NotFound" "InvalidRouteTableId.Malformed";
    INTERNET_GATEWAY = "igw" "igw" "internet-gateway" "internet-gateway" "InvalidInternetGatewayID.NotFound"
        "InvalidInternetGatewayId.Malformed";
    NAT_GATEWAY = "nat" "nat" "nat-gateway" "natgateway" "NatGatewayNotFound" "NatGatewayMalformed";
    LAUNCH_TEMPLATE = "lt" "lt" "launch-template" "launch-template" "InvalidLaunchTemplateId.NotFound"
        "InvalidLaunchTemplateId.Malformed";
    BALANCER = "lb" "lb" "lb" "loadbalancer" "LoadBalancerNotFound" "ValidationError";
    TARGET_GROUP = "tg" "tg" "target-group" "targetgroup" "TargetGroupNotFound" "ValidationError";
    SCALING_GROUP = "asg" "asg" "scaling-group" "auto-scaling-group" "ValidationError" "ValidationError";
}

impl Kind {
    pub const fn part(
        prefix: &'static str,
        resource: &'static str,
        missing: &'static str,
        malformed: &'static str,
    ) -> Self {
        Self { prefix, native: "", resource, missing, malformed }
    }
}

/// Returns the error code for a missing thing of a native noun.
pub(crate) fn missing_code(noun: &str) -> &'static str {
    KINDS.iter().find(|(native, _)| *native == noun).map_or("InvalidParameterValue", |(_, kind)| kind.missing)
}
