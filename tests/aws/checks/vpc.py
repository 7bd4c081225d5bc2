"""VPCs, subnets, route tables, internet gateways and NAT gateways."""

from common import RUN, command, ec2, instance, launch, reaches, refused, terminate, trefoil, until

ODD = '<&>" é'
ANYWHERE = "0.0.0.0/0"


def tagged(kind):
    tags = [{"Key": "run", "Value": RUN}, {"Key": "odd", "Value": ODD}]
    return {"TagSpecifications": [{"ResourceType": kind, "Tags": tags}]}


def having(**filters):
    return [{"Name": name.replace("__", ".").replace("_", "-"), "Values": [value]} for name, value in filters.items()]


OURS = [{"Name": "tag:run", "Values": [RUN]}]


def table(table_id):
    return ec2.describe_route_tables(RouteTableIds=[table_id])["RouteTables"][0]


def nat_gateway(gateway_id):
    return ec2.describe_nat_gateways(NatGatewayIds=[gateway_id])["NatGateways"][0]


def way_out(subnet_id):
    return trefoil("subnet", "show", subnet_id)["way_out"]


def the_default_vpc_is_public():
    (default,) = ec2.describe_vpcs(Filters=having(isDefault="true"))["Vpcs"]
    assert default["CidrBlock"] == "172.31.0.0/16"
    subnets = ec2.describe_subnets(Filters=having(vpc_id=default["VpcId"], default_for_az="true"))["Subnets"]
    assert len({it["AvailabilityZone"] for it in subnets}) == 3 and all(it["MapPublicIpOnLaunch"] for it in subnets)
    assert way_out(subnets[0]["SubnetId"]) == "internet"
    with refused("DefaultVpcAlreadyExists"):
        ec2.create_default_vpc()


def vpcs():
    for code, wish in [
        ("InvalidVpc.Range", {"CidrBlock": "10.0.0.0/8"}),
        ("InvalidParameterValue", {"CidrBlock": "ten"}),
        ("InvalidParameterValue", {"CidrBlock": "127.0.0.0/16"}),
        ("MissingParameter", {}),
        ("UnsupportedOperation", {"CidrBlock": "10.8.0.0/16", "AmazonProvidedIpv6CidrBlock": True}),
        ("UnsupportedOperation", {"CidrBlock": "10.8.0.0/16", "InstanceTenancy": "dedicated"}),
        ("DryRunOperation", {"CidrBlock": "10.8.0.0/16", "DryRun": True}),
    ]:
        with refused(code):
            ec2.create_vpc(**wish, **tagged("vpc"))
    made = [ec2.create_vpc(CidrBlock=block, **tagged("vpc"))["Vpc"] for block in ["10.8.0.0/16", "10.8.0.18/16"]]
    assert all(it["CidrBlock"] == "10.8.0.0/16" and {"Key": "odd", "Value": ODD} in it["Tags"] for it in made)
    assert ec2.describe_vpcs(Filters=OURS + having(cidr="10.8.*", state="available"))["Vpcs"] == made
    vpc, other = (it["VpcId"] for it in made)

    def attribute(name):
        return ec2.describe_vpc_attribute(VpcId=vpc, Attribute=name[0].lower() + name[1:])[name]["Value"]

    assert attribute("EnableDnsSupport") and not attribute("EnableDnsHostnames")
    ec2.modify_vpc_attribute(VpcId=vpc, EnableDnsHostnames={"Value": True})
    ec2.modify_vpc_attribute(VpcId=vpc, EnableDnsSupport={"Value": True})
    assert attribute("EnableDnsHostnames") and not attribute("EnableNetworkAddressUsageMetrics")
    with refused("UnsupportedOperation", "EnableDnsSupport"):
        ec2.modify_vpc_attribute(VpcId=vpc, EnableDnsSupport={"Value": False})
    return vpc, other


def subnets(vpc):
    made = ec2.create_subnet(VpcId=vpc, CidrBlock="10.8.1.0/24", AvailabilityZone="us-east-1b", **tagged("subnet"))
    front = made["Subnet"]
    assert front["AvailableIpAddressCount"] == 251 and not front["MapPublicIpOnLaunch"]
    back = ec2.create_subnet(VpcId=vpc, CidrBlock="10.8.2.0/28", AvailabilityZoneId=front["AvailabilityZoneId"])["Subnet"]
    assert back["AvailabilityZone"] == "us-east-1b"
    for code, block in [("Conflict", "10.8.1.128/25"), ("Range", "10.9.0.0/24"), ("Range", "10.8.3.0/29")]:
        with refused(f"InvalidSubnet.{code}"):
            ec2.create_subnet(VpcId=vpc, CidrBlock=block)
    with refused("InvalidParameterValue", "us-east-1a"):
        ec2.create_subnet(VpcId=vpc, CidrBlock="10.8.3.0/24", AvailabilityZone="us-east-1z")
    ec2.modify_subnet_attribute(SubnetId=front["SubnetId"], MapPublicIpOnLaunch={"Value": True})
    with refused("UnsupportedOperation", "EnableDns64"):
        ec2.modify_subnet_attribute(SubnetId=front["SubnetId"], EnableDns64={"Value": True})
    found = ec2.describe_subnets(Filters=having(vpc_id=vpc, map_public_ip_on_launch="true"))["Subnets"]
    assert found == [front | {"MapPublicIpOnLaunch": True}]
    return front["SubnetId"], back["SubnetId"]


def internet_gateway(vpc, other):
    door = ec2.create_internet_gateway(**tagged("internet-gateway"))["InternetGateway"]["InternetGatewayId"]
    with refused("Gateway.NotAttached"):
        ec2.detach_internet_gateway(InternetGatewayId=door, VpcId=vpc)
    ec2.attach_internet_gateway(InternetGatewayId=door, VpcId=vpc)
    with refused("Resource.AlreadyAssociated"):
        ec2.attach_internet_gateway(InternetGatewayId=door, VpcId=other)
    with refused("DependencyViolation"):
        ec2.delete_internet_gateway(InternetGatewayId=door)
    (found,) = ec2.describe_internet_gateways(Filters=having(attachment__vpc_id=vpc))["InternetGateways"]
    assert found["Attachments"] == [{"State": "available", "VpcId": vpc}] and len(found["Tags"]) == 2
    return door


def route_tables(vpc, other, front, door):
    (main,) = ec2.describe_route_tables(Filters=having(vpc_id=vpc, association__main="true"))["RouteTables"]
    assert [(it["DestinationCidrBlock"], it["GatewayId"]) for it in main["Routes"]] == [("10.8.0.0/16", "local")]
    wish = {"VpcId": vpc, "ClientToken": RUN} | tagged("route-table")
    public, again = (ec2.create_route_table(**wish)["RouteTable"]["RouteTableId"] for _ in range(2))
    assert public == again
    with refused("IdempotentParameterMismatch"):
        ec2.create_route_table(**wish | {"VpcId": other})
    route = {"RouteTableId": public, "DestinationCidrBlock": ANYWHERE}
    for call, code, more in [
        (ec2.replace_route, "InvalidRoute.NotFound", {"GatewayId": door}),
        (ec2.delete_route, "InvalidRoute.NotFound", {}),
        (ec2.delete_route, "InvalidParameterValue", {"DestinationCidrBlock": "10.8.0.0/16"}),
        (ec2.create_route, "UnsupportedOperation", {"GatewayId": door, "DestinationCidrBlock": "8.8.8.0/24"}),
        (ec2.create_route, "UnsupportedOperation", {"VpcPeeringConnectionId": "pcx-1"}),
        (ec2.create_route, "MissingParameter", {}),
    ]:
        with refused(code):
            call(**route | more)
    (foreign,) = ec2.describe_route_tables(Filters=having(vpc_id=other))["RouteTables"]
    with refused("InvalidParameterValue", "network"):
        ec2.create_route(**route | {"RouteTableId": foreign["RouteTableId"]}, GatewayId=door)
    assert ec2.create_route(**route, GatewayId=door)["Return"]

    main_id, main_choice = main["RouteTableId"], main["Associations"][0]["RouteTableAssociationId"]
    first = ec2.associate_route_table(RouteTableId=main_id, SubnetId=front)["AssociationId"]
    with refused("Resource.AlreadyAssociated"):
        ec2.associate_route_table(RouteTableId=public, SubnetId=front)
    assert way_out(front) == "none"
    second = ec2.replace_route_table_association(AssociationId=first, RouteTableId=public)["NewAssociationId"]
    assert way_out(front) == "internet"
    with refused("InvalidAssociationID.NotFound"):
        ec2.disassociate_route_table(AssociationId=first)
    with refused("InvalidParameterValue", "main"):
        ec2.disassociate_route_table(AssociationId=main_choice)
    for table_id in [public, main_id]:
        with refused("DependencyViolation"):
            ec2.delete_route_table(RouteTableId=table_id)
    private = ec2.create_route_table(VpcId=vpc)["RouteTable"]["RouteTableId"]
    ec2.replace_route_table_association(AssociationId=main_choice, RouteTableId=private)
    assert table(private)["Associations"][0]["Main"]
    ec2.delete_route_table(RouteTableId=main_id)
    return public, private, second


def nat_gateways(front, back, door, private):
    address = ec2.allocate_address()
    wish = {"SubnetId": front, "AllocationId": address["AllocationId"]} | tagged("natgateway")
    with refused("UnsupportedOperation", "ConnectivityType"):
        ec2.create_nat_gateway(SubnetId=front, ConnectivityType="private")
    nat, again = (ec2.create_nat_gateway(**wish, ClientToken=RUN)["NatGateway"]["NatGatewayId"] for _ in range(2))
    assert nat == again
    with refused("Resource.AlreadyAssociated"):
        ec2.create_nat_gateway(**wish)
    until("the NAT gateway is available", lambda: nat_gateway(nat)["State"] == "available")
    (found,) = ec2.describe_nat_gateways(Filters=OURS + having(subnet_id=front, state="available"))["NatGateways"]
    (held,) = found["NatGatewayAddresses"]
    assert (held["PublicIp"], held["PrivateIp"]) == (address["PublicIp"], "10.8.1.4")
    route = {"RouteTableId": private, "DestinationCidrBlock": ANYWHERE}
    ec2.create_route(**route, GatewayId=door)
    with refused("RouteAlreadyExists"):
        ec2.create_route(**route, NatGatewayId=nat)
    ec2.replace_route(**route, NatGatewayId=nat)
    assert way_out(back) == "nat"

    outer, inner = launch(SubnetId=front), launch(SubnetId=back)
    assert reaches(outer, "running")["PrivateIpAddress"] == "10.8.1.5" and "PublicIpAddress" not in instance(inner)
    explain = ["network", "explain", inner, "--to", instance(outer)["PublicIpAddress"], "--port", "22"]
    assert address["PublicIp"] in command(*explain).stdout
    with refused("DependencyViolation"):
        ec2.delete_subnet(SubnetId=back)

    for _ in range(2):
        assert ec2.delete_nat_gateway(NatGatewayId=nat)["NatGatewayId"] == nat
    assert nat_gateway(nat)["State"] == "deleted" and len(nat_gateway(nat)["Tags"]) == 2
    assert table(private)["Routes"][1]["State"] == "blackhole" and way_out(back) == "none"
    assert "no way out" in command(*explain).stdout
    ec2.release_address(AllocationId=address["AllocationId"])
    ec2.delete_route(**route)
    return outer, inner


def a_native_network_is_a_fixed_vpc():
    trefoil("network", "create", RUN, "--range", "10.99.0.0/24")
    (subnet,) = ec2.describe_subnets(Filters=having(cidr_block="10.99.0.0/24"))["Subnets"]
    ec2.create_tags(Resources=[subnet["SubnetId"]], Tags=[{"Key": "fixed", "Value": RUN}])
    assert ec2.describe_subnets(SubnetIds=[subnet["SubnetId"]])["Subnets"][0]["Tags"] == [{"Key": "fixed", "Value": RUN}]
    with refused("UnsupportedOperation", "fixed"):
        ec2.delete_subnet(SubnetId=subnet["SubnetId"])
    with refused("InvalidParameterValue", "routed"):
        ec2.create_subnet(VpcId=subnet["VpcId"], CidrBlock="10.99.0.0/25")
    ec2.delete_vpc(VpcId=subnet["VpcId"])


def the_command_line_makes_what_aws_shows():
    for line in [
        f"network create {RUN} --routed --range 10.7.0.0/16",
        f"subnet create {RUN} --network {RUN} --range 10.7.1.0/24 --zone c",
        f"subnet set {RUN} --public-addresses",
        f"gateway internet create {RUN} --network {RUN}",
        f"route-table create {RUN} --network {RUN}",
        f"route-table route {RUN} --internet-gateway {RUN}",
        f"route-table associate {RUN} --subnet {RUN}",
    ]:
        trefoil(*line.split())
    (subnet,) = ec2.describe_subnets(Filters=having(cidr="10.7.1.0/24", availability_zone="us-east-1c"))["Subnets"]
    assert subnet["MapPublicIpOnLaunch"] and way_out(subnet["SubnetId"]) == "internet"
    trefoil("route-table", "route", RUN, "--none")
    (found,) = ec2.describe_route_tables(Filters=having(association__subnet_id=subnet["SubnetId"]))["RouteTables"]
    assert len(found["Routes"]) == 1
    trefoil("network", "delete", RUN)
    with refused("InvalidSubnetID.NotFound"):
        ec2.describe_subnets(SubnetIds=[subnet["SubnetId"]])


def main():
    the_default_vpc_is_public()
    vpc, other = vpcs()
    front, back = subnets(vpc)
    door = internet_gateway(vpc, other)
    public, private, association = route_tables(vpc, other, front, door)
    machines = nat_gateways(front, back, door, private)
    with refused("DependencyViolation", "floating IP"):
        ec2.detach_internet_gateway(InternetGatewayId=door, VpcId=vpc)
    terminate(*machines)
    ec2.detach_internet_gateway(InternetGatewayId=door, VpcId=vpc)
    assert table(public)["Routes"][1]["State"] == "blackhole"
    ec2.delete_internet_gateway(InternetGatewayId=door)
    ec2.disassociate_route_table(AssociationId=association)
    for subnet in [front, back]:
        ec2.delete_subnet(SubnetId=subnet)
    with refused("DependencyViolation", public):
        ec2.delete_vpc(VpcId=vpc)
    ec2.delete_route_table(RouteTableId=public)
    for one in [vpc, other]:
        ec2.delete_vpc(VpcId=one)
        assert not ec2.describe_route_tables(Filters=having(vpc_id=one))["RouteTables"]
        with refused("InvalidVpcID.NotFound"):
            ec2.delete_vpc(VpcId=one)
    a_native_network_is_a_fixed_vpc()
    the_command_line_makes_what_aws_shows()


main()
