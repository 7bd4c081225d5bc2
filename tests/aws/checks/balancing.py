"""Network load balancers, target groups and listeners."""

import boto3
from common import RUN, command, ec2, launch, reaches, refused, terminate, trefoil, until

elb = boto3.client("elbv2")
TEXT = '<&>" é'
TAGS = [{"Key": "a=b", "Value": TEXT}]
INVALID = "ValidationError"
CONFIGURATION = "InvalidConfigurationRequest"


def pairs(values):
    return [{"Key": key, "Value": value} for key, value in values.items()]


def as_map(rows):
    return {row["Key"]: row["Value"] for row in rows}


def forward(arn):
    return [{"Type": "forward", "TargetGroupArn": arn}]


def health(arn, **more):
    rows = elb.describe_target_health(TargetGroupArn=arn, **more)["TargetHealthDescriptions"]
    return {row["Target"]["Port"]: (row["TargetHealth"]["State"], row["TargetHealth"].get("Reason")) for row in rows}


def tags(arn):
    return as_map(elb.describe_tags(ResourceArns=[arn])["TagDescriptions"][0]["Tags"])


def balancer_of(arn):
    return elb.describe_load_balancers(LoadBalancerArns=[arn])["LoadBalancers"][0]


def new_group(name, **more):
    wish = {"Name": name, "Protocol": "TCP", "Port": 80, "VpcId": vpc} | more
    return elb.create_target_group(**wish)["TargetGroups"][0]


def new_balancer(name, **more):
    return elb.create_load_balancer(Name=name, Type="network", **more)["LoadBalancers"][0]


def new_subnet(number, zone):
    return ec2.create_subnet(VpcId=vpc, CidrBlock=f"10.8.{number}.0/24", AvailabilityZone=zone)["Subnet"]["SubnetId"]


def deletes(call, **named):
    try:
        return call(**named)
    except ec2.exceptions.ClientError as error:
        assert error.response["Error"]["Code"] == "DependencyViolation", error
        return None


vpc = ec2.create_vpc(CidrBlock="10.8.0.0/16")["Vpc"]["VpcId"]
zones = [zone["ZoneName"] for zone in ec2.describe_availability_zones()["AvailabilityZones"]]
first, second, third, twin = (new_subnet(number, zones[number % 3]) for number in range(4))
front, back = (ec2.create_security_group(GroupName=name, Description=name, VpcId=vpc)["GroupId"] for name in ("front", "back"))
machine = launch(SubnetId=first, SecurityGroupIds=[back])

# Target groups.
with refused("TargetGroupNotFound"):
    elb.describe_target_groups(Names=["Web"])
CHECK = {
    "HealthCheckEnabled": True,
    "HealthCheckProtocol": "HTTP",
    "HealthCheckPort": "81",
    "HealthCheckPath": "/health",
    "HealthCheckIntervalSeconds": 10,
    "HealthCheckTimeoutSeconds": 5,
    "HealthyThresholdCount": 3,
    "UnhealthyThresholdCount": 4,
    "Matcher": {"HttpCode": "200,404"},
}
made = new_group("Web", Tags=TAGS, TargetType="instance", IpAddressType="ipv4", **CHECK)
web = made["TargetGroupArn"]
assert made | CHECK == made and (made["Port"], made["VpcId"], made["LoadBalancerArns"]) == (80, vpc, []), made
assert new_group("Web", **CHECK) == made == elb.describe_target_groups(TargetGroupArns=[web])["TargetGroups"][0]
with refused("DuplicateTargetGroupName"):
    new_group("Web")
for wrong in ({"Protocol": "HTTP"}, {"TargetType": "lambda"}, {"HealthCheckProtocol": "HTTPS"}, {"HealthCheckEnabled": False}):
    with refused(INVALID, next(iter(wrong))):
        new_group("other", **wrong)
with refused(CONFIGURATION):
    new_group("other", HealthCheckPath="/")
made = new_group("ssh", Port=22)
ssh = made["TargetGroupArn"]
assert (made["HealthCheckProtocol"], made["HealthCheckPort"], made["HealthCheckIntervalSeconds"]) == ("TCP", "traffic-port", 30)
page = elb.describe_target_groups(PageSize=1)
assert page["TargetGroups"] != elb.describe_target_groups(PageSize=1, Marker=page["NextMarker"])["TargetGroups"] != []
changed = elb.modify_target_group(TargetGroupArn=ssh, **CHECK)["TargetGroups"][0]
assert changed | CHECK == changed
kept = elb.modify_target_group(TargetGroupArn=ssh, HealthCheckIntervalSeconds=20)["TargetGroups"][0]
assert kept == changed | {"HealthCheckIntervalSeconds": 20}
assert "Matcher" not in elb.modify_target_group(TargetGroupArn=ssh, HealthCheckProtocol="TCP")["TargetGroups"][0]
wanted = {"deregistration_delay.timeout_seconds": "1", "load_balancing.cross_zone.enabled": "true", "stickiness.enabled": "false"}
elb.modify_target_group_attributes(TargetGroupArn=web, Attributes=pairs(wanted))
assert wanted.items() <= as_map(elb.describe_target_group_attributes(TargetGroupArn=web)["Attributes"]).items()
assert trefoil("target-group", "show", "Web")["drain_millis"] == 1000
for key in ("preserve_client_ip.enabled", "stickiness.enabled", "odd"):
    with refused(INVALID, key):
        elb.modify_target_group_attributes(TargetGroupArn=web, Attributes=pairs({key: "true"}))

# Load balancers.
with refused("LoadBalancerNotFound"):
    elb.describe_load_balancers(Names=["Shop"])
with refused(INVALID, "application"):
    elb.create_load_balancer(Name="Shop", Subnets=[first])
with refused("InvalidSubnet", "internet gateway"):
    new_balancer("Shop", Subnets=[first])
with refused(CONFIGURATION):
    new_balancer("Shop", Subnets=[first, twin], Scheme="internal")
gateway = ec2.create_internet_gateway()["InternetGateway"]["InternetGatewayId"]
ec2.attach_internet_gateway(InternetGatewayId=gateway, VpcId=vpc)
made = new_balancer("Shop", Subnets=[first, second, third], IpAddressType="ipv4", Tags=TAGS)
shop, native = made["LoadBalancerArn"], trefoil("lb", "show", "Shop")
assert [zone["SubnetId"] for zone in made["AvailabilityZones"]] == [first, second, third]
assert (made["Scheme"], made["DNSName"], made["VpcId"]) == ("internet-facing", native["floating_ip"], vpc)
assert [it["address"][:7] for it in native["directors"]] == ["10.8.0.", "10.8.1."]
assert ec2.describe_addresses()["Addresses"] == []
assert len(ec2.describe_instances(Filters=[{"Name": "vpc-id", "Values": [vpc]}])["Reservations"]) == 1
assert ec2.describe_instances(Filters=[{"Name": "instance-id", "Values": []}])["Reservations"] == []
assert new_balancer("Shop", Subnets=[third, second, first])["LoadBalancerArn"] == shop
with refused("DuplicateLoadBalancerName"):
    new_balancer("Shop", Subnets=[first])
with refused("DependencyViolation"):
    ec2.delete_subnet(SubnetId=third)
address = ec2.allocate_address()
mapping = [{"SubnetId": second, "AllocationId": address["AllocationId"]}]
fixed = new_balancer("fixed", SubnetMappings=mapping, SecurityGroups=[front])
assert (fixed["DNSName"], fixed["SecurityGroups"]) == (address["PublicIp"], [front])
assert fixed["AvailabilityZones"][0]["LoadBalancerAddresses"][0]["AllocationId"] == address["AllocationId"]
with refused("ResourceInUse"):
    new_balancer("again", SubnetMappings=mapping)
held = ec2.describe_addresses(AllocationIds=[address["AllocationId"]])["Addresses"][0]
assert "InstanceId" not in held
try:
    ec2.disassociate_address(AssociationId=held["AssociationId"])
except ec2.exceptions.ClientError as error:
    assert "the address of load balancer" in str(error)
assert balancer_of(fixed["LoadBalancerArn"])["DNSName"] == address["PublicIp"]
inner = new_balancer("inner", Subnets=[first], Scheme="internal")
assert inner["Scheme"] == "internal" and inner["DNSName"].startswith("10.8.0.")
page = elb.describe_load_balancers(PageSize=2)
assert len(elb.describe_load_balancers(Marker=page["NextMarker"])["LoadBalancers"]) == 1
until("Shop is active", lambda: balancer_of(shop)["State"]["Code"] == "active")
assert elb.describe_capacity_reservation(LoadBalancerArn=shop)["CapacityReservationState"] == []

# Listeners and targets.
reaches(machine, "running")
elb.register_targets(TargetGroupArn=web, Targets=[{"Id": machine}, {"Id": machine, "Port": 8080}])
assert health(web) == dict.fromkeys((80, 8080), ("unused", "Target.NotInUse"))
assert health(ssh, Targets=[{"Id": machine}]) == {22: ("unused", "Target.NotRegistered")}
with refused("InvalidTarget"):
    elb.register_targets(TargetGroupArn=web, Targets=[{"Id": machine[:-6] + "999999"}])
wish = {"LoadBalancerArn": shop, "Protocol": "TCP", "Port": 80, "DefaultActions": forward(web)}
made = elb.create_listener(**wish, Tags=TAGS, SslPolicy="ELBSecurityPolicy-2016-08")["Listeners"][0]
listener = made["ListenerArn"]
assert made["SslPolicy"] == "ELBSecurityPolicy-2016-08" and elb.create_listener(**wish)["Listeners"] == [made]
assert elb.describe_target_groups(LoadBalancerArn=shop)["TargetGroups"][0]["LoadBalancerArns"] == [shop]
with refused("DuplicateListener"):
    elb.create_listener(**wish | {"DefaultActions": forward(ssh)})
with refused("TargetGroupAssociationLimit"):
    elb.create_listener(**wish | {"LoadBalancerArn": inner["LoadBalancerArn"]})
with refused(INVALID, "TLS"):
    elb.create_listener(**wish | {"Protocol": "TLS"})
with refused("IncompatibleProtocols"):
    elb.create_listener(**wish | {"Protocol": "UDP"})
by_udp, by_both = (new_group(f"{it.replace('_', '-')}-{RUN}", Protocol=it) for it in ("UDP", "TCP_UDP"))
assert (by_udp["Protocol"], by_both["Protocol"], by_udp["HealthCheckProtocol"]) == ("UDP", "TCP_UDP", "TCP")
udp = elb.create_listener(**wish | {"Protocol": "UDP", "DefaultActions": forward(by_udp["TargetGroupArn"])})["Listeners"]
assert [(it["Protocol"], it["Port"]) for it in udp] == [("UDP", 80)]
both = {"Protocol": "TCP_UDP", "DefaultActions": forward(by_both["TargetGroupArn"])}
with refused("DuplicateListener"):
    elb.create_listener(**wish | both)
assert elb.modify_listener(ListenerArn=udp[0]["ListenerArn"], Port=53, **both)["Listeners"][0]["Protocol"] == "TCP_UDP"
elb.delete_listener(ListenerArn=udp[0]["ListenerArn"])
for it in (by_udp, by_both):
    elb.delete_target_group(TargetGroupArn=it["TargetGroupArn"])
with refused("ResourceInUse"):
    elb.delete_target_group(TargetGroupArn=web)
config = {"TargetGroups": [{"TargetGroupArn": ssh, "Weight": 7}], "TargetGroupStickinessConfig": {"Enabled": False, "DurationSeconds": 9}}
action = {"Type": "forward", "Order": 2, "ForwardConfig": config}
other = elb.create_listener(**wish | {"Port": 2222, "DefaultActions": [action]})["Listeners"][0]
assert other["DefaultActions"] == [action | {"TargetGroupArn": ssh}]
moved = elb.modify_listener(ListenerArn=other["ListenerArn"], Port=2200, Protocol="TCP", SslPolicy="other")["Listeners"][0]
assert moved == other | {"Port": 2200, "SslPolicy": "other"}
assert elb.describe_listeners(ListenerArns=[other["ListenerArn"]])["Listeners"] == [moved]
page = elb.describe_listeners(LoadBalancerArn=shop, PageSize=1)
assert page["Listeners"] + elb.describe_listeners(LoadBalancerArn=shop, Marker=page["NextMarker"])["Listeners"] == [made, moved]
[rule] = elb.describe_rules(ListenerArn=listener)["Rules"]
assert rule["Actions"] == made["DefaultActions"] and elb.describe_rules(RuleArns=[rule["RuleArn"]])["Rules"] == [rule]
elb.modify_listener(ListenerArn=other["ListenerArn"], DefaultActions=forward(web))
elb.delete_target_group(TargetGroupArn=ssh)
elb.delete_target_group(TargetGroupArn=ssh)
elb.delete_listener(ListenerArn=other["ListenerArn"])
with refused("ListenerNotFound"):
    elb.delete_listener(ListenerArn=other["ListenerArn"])
idle = elb.describe_listener_attributes(ListenerArn=listener)["Attributes"]
assert elb.modify_listener_attributes(ListenerArn=listener, Attributes=idle)["Attributes"] == idle
with refused(INVALID, "350"):
    elb.modify_listener_attributes(ListenerArn=listener, Attributes=pairs({"tcp.idle_timeout.seconds": "60"}))

route_table = ec2.describe_route_tables(Filters=[{"Name": "vpc-id", "Values": [vpc]}])["RouteTables"][0]["RouteTableId"]
ec2.create_route(RouteTableId=route_table, DestinationCidrBlock="0.0.0.0/0", GatewayId=gateway)
EXPLAIN = ("network", "explain", "198.51.100.7", "--to", native["id"], "--port", "80")
assert "its target" in command(*EXPLAIN).stdout

# A rule for the VPC's range must not open a target to the world. Simulated directors report nothing, so the others stay initial.
ec2.authorize_security_group_ingress(GroupId=back, IpProtocol="tcp", FromPort=8080, ToPort=8080, CidrIp="10.8.0.0/16")
ec2.authorize_security_group_ingress(GroupId=back, IpProtocol="tcp", FromPort=80, ToPort=80, CidrIp="0.0.0.0/0")
assert {port: state for port, (state, _) in health(web).items()} == {80: "initial", 8080: "unhealthy"}
assert "its target" not in command(*EXPLAIN).stdout
enforced = {"EnforceSecurityGroupInboundRulesOnPrivateLinkTraffic": "on"}
assert elb.set_security_groups(LoadBalancerArn=shop, SecurityGroups=[front], **enforced)["SecurityGroupIds"] == [front]
assert health(web)[8080][0] == "initial" and balancer_of(shop)["SecurityGroups"] == [front]
elb.deregister_targets(TargetGroupArn=web, Targets=[{"Id": machine, "Port": 8080}, {"Id": machine, "Port": 9}])
assert health(web).get(8080, ("draining",))[0] == "draining"
until("the drain time ends", lambda: list(health(web)) == [80])

# Tags and attributes.
arns = [shop, web, listener]
assert [tags(arn) for arn in arns] == [as_map(TAGS)] * 3
elb.add_tags(ResourceArns=arns, Tags=pairs({"team": RUN}))
elb.remove_tags(ResourceArns=arns, TagKeys=["a=b"])
assert [tags(arn) for arn in arns] == [{"team": RUN}] * 3
wanted = {"deletion_protection.enabled": "true", "load_balancing.cross_zone.enabled": "true", "access_logs.s3.enabled": "false"}
elb.modify_load_balancer_attributes(LoadBalancerArn=shop, Attributes=pairs(wanted))
assert wanted.items() <= as_map(elb.describe_load_balancer_attributes(LoadBalancerArn=shop)["Attributes"]).items()
assert balancer_of(shop)["SecurityGroups"] == [front]
with refused("OperationNotPermitted"):
    elb.delete_load_balancer(LoadBalancerArn=shop)
assert command("lb", "delete", "Shop").returncode != 0
trefoil("lb", "configure", "Shop", "--protect", "no")
assert balancer_of(shop)["SecurityGroups"] == [front]

# What the command line makes.
trefoil("target-group", "create", "native", "--network", vpc, "--port", "25")
trefoil("target-group", "add", "native", f"{machine}:26")
trefoil("lb", "create", "mail", "--target-groups", "--subnet", second)
trefoil("lb", "listen", "mail", "--port", "25", "--target-group", "native")
[mail] = elb.describe_target_groups(Names=["native"])["TargetGroups"]
assert list(health(mail["TargetGroupArn"])) == [26]
assert [it["Port"] for it in elb.describe_listeners(LoadBalancerArn=mail["LoadBalancerArns"][0])["Listeners"]] == [25]
trefoil("lb", "unlisten", "mail", "--port", "25")
trefoil("target-group", "delete", "native")
trefoil("lb", "create", "plain", "--network", vpc, "--port", "80:8000")
[own] = elb.describe_target_groups(Names=["plain"])["TargetGroups"]
assert own["Port"] == 8000 and elb.describe_listeners(LoadBalancerArn=own["LoadBalancerArns"][0])["Listeners"][0]["Port"] == 80
elb.register_targets(TargetGroupArn=own["TargetGroupArn"], Targets=[{"Id": machine}])
elb.modify_target_group(TargetGroupArn=own["TargetGroupArn"], HealthCheckProtocol="HTTP")
elb.add_tags(ResourceArns=[own["TargetGroupArn"]], Tags=TAGS)
native = trefoil("lb", "show", "plain")
assert (len(native["servers"]), native["check"], tags(own["TargetGroupArn"])) == (1, "http:/", as_map(TAGS))
elb.deregister_targets(TargetGroupArn=own["TargetGroupArn"], Targets=[{"Id": machine}])
assert health(own["TargetGroupArn"])[8000][0] == "draining"

terminate(machine)
assert health(web) == {}
for row in elb.describe_load_balancers()["LoadBalancers"] * 2:
    elb.delete_load_balancer(LoadBalancerArn=row["LoadBalancerArn"])
with refused("ListenerNotFound"):
    elb.describe_listeners(ListenerArns=[listener])
elb.delete_target_group(TargetGroupArn=web)
for subnet in (first, second, third, twin):
    until("the directors are gone", lambda subnet=subnet: deletes(ec2.delete_subnet, SubnetId=subnet))
ec2.release_address(AllocationId=address["AllocationId"])
assert trefoil("floating-ip", "list")["floating_ips"] == []
ec2.detach_internet_gateway(InternetGatewayId=gateway, VpcId=vpc)
ec2.delete_internet_gateway(InternetGatewayId=gateway)
for group in (front, back):
    ec2.delete_security_group(GroupId=group)
ec2.delete_vpc(VpcId=vpc)
