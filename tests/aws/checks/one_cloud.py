"""What either API makes, the other shows and changes, under one quota, bill and audit trail."""

import os

from common import RUN, TYPE, ec2, instance, launch, reaches, refused, trefoil, until
from holdings import holdings, nothing_new_since

before, tenant = holdings(), os.environ["TREFOIL_TENANT"]


def tagged(key, value):
    return [{"Name": f"tag:{key}", "Values": [value]}]


def rules(group):
    found = ec2.describe_security_groups(GroupIds=[group])["SecurityGroups"][0]["IpPermissions"]
    return sorted(rule["FromPort"] for rule in found)


# Made by AWS's API, changed by the command line.
vpc = ec2.create_vpc(CidrBlock="10.40.0.0/16")["Vpc"]["VpcId"]
subnet = ec2.create_subnet(VpcId=vpc, CidrBlock="10.40.1.0/24")["Subnet"]["SubnetId"]
group = ec2.create_security_group(GroupName=f"Web {RUN}", Description="Web", VpcId=vpc)["GroupId"]
tags = [{"ResourceType": "instance", "Tags": [{"Key": "side", "Value": "aws"}]}]
first = launch(SubnetId=subnet, SecurityGroupIds=[group], TagSpecifications=tags)
address = reaches(first, "running")["PrivateIpAddress"]
(shown,) = trefoil("vm", "list", "--label", "side=aws")["vms"]
assert (shown["name"], shown["flavor"], shown["nics"][0]["ip"]) == (first, TYPE, address), shown
assert trefoil("subnet", "show", subnet)["range"] == "10.40.1.0/24"
assert shown["id"] in [line["resource"] for line in trefoil("bill", "show")["lines"]]
records = trefoil("audit", "list", "--on", shown["id"])["records"]
assert [(row["user"], row["token"]) for row in records if row["action"].startswith("vm create")] == [(f"{tenant}-ci", "ci")], records

trefoil("security-group", "set", group, "--add", "tcp/443")
assert rules(group) == [443]
trefoil("label", "set", shown["id"], "side=both")
assert instance(first)["Tags"] == [{"Key": "side", "Value": "both"}]
trefoil("vm", "set", first, "--protected", "true")
with refused("OperationNotPermitted"):
    ec2.terminate_instances(InstanceIds=[first])
trefoil("vm", "set", first, "--protected", "false")
trefoil("vm", "stop", first)
reaches(first, "stopped")

trefoil("tenant", "set-quota", tenant, "--vms", str(len(trefoil("vm", "list")["vms"])), operator=True)
with refused("InstanceLimitExceeded"):
    launch()
trefoil("tenant", "set-quota", tenant, "--vms", "unlimited", operator=True)

trefoil("vm", "delete", first, "--wait")
reaches(first, "terminated")
for noun, one in ("security-group", group), ("subnet", subnet), ("network", vpc):
    trefoil(noun, "delete", one)
with refused("InvalidVpcID.NotFound"):
    ec2.describe_vpcs(VpcIds=[vpc])

# Made by the command line, changed by AWS's API.
trefoil("network", "create", RUN, "--range", "10.41.0.0/24")
trefoil("security-group", "create", RUN, "--in", "tcp/22")
image = f"images/{os.environ['LAB_IMAGE']}"
made = trefoil("vm", "create", RUN, "--image", image, "--flavor", TYPE, "--network", RUN, "--security-group", RUN, "--wait")
trefoil("label", "set", made["id"], "side=native")
(second,) = ec2.describe_instances(Filters=tagged("side", "native"))["Reservations"][0]["Instances"]
machine, group = second["InstanceId"], second["SecurityGroups"][0]["GroupId"]
assert (second["State"]["Name"], second["PrivateIpAddress"]) == ("running", made["nics"][0]["ip"]), second
assert ec2.describe_subnets(SubnetIds=[second["SubnetId"]])["Subnets"][0]["CidrBlock"] == "10.41.0.0/24"
assert rules(group) == [22]
ec2.authorize_security_group_ingress(GroupId=group, IpProtocol="tcp", FromPort=80, ToPort=80, CidrIp="0.0.0.0/0")
assert "tcp/80@0.0.0.0/0" in trefoil("vm", "show", RUN)["access"]["open"]

trefoil("floating-ip", "create", "--vm", RUN)
(floating,) = ec2.describe_addresses(Filters=[{"Name": "instance-id", "Values": [machine]}])["Addresses"]
assert trefoil("vm", "show", RUN)["floating_ip"] == floating["PublicIp"] == instance(machine)["PublicIpAddress"]
ec2.disassociate_address(AssociationId=floating["AssociationId"])
assert not trefoil("vm", "show", RUN)["floating_ip"]
ec2.release_address(AllocationId=floating["AllocationId"])

trefoil("label", "set", trefoil("volume", "create", RUN, "1GiB", "--wait")["id"], "side=native")
volume = ec2.describe_volumes(Filters=tagged("side", "native"))["Volumes"][0]["VolumeId"]
ec2.modify_volume(VolumeId=volume, Size=2)
until("the volume has grown", lambda: trefoil("volume", "show", RUN)["size_bytes"] == 2 << 30)
ec2.delete_volume(VolumeId=volume)

neighbour = launch(SubnetId=second["SubnetId"], SecurityGroupIds=[group])
assert trefoil("vm", "show", neighbour)["nics"][0]["network"] == RUN
ec2.terminate_instances(InstanceIds=[machine, neighbour])
until("both are gone", lambda: not {RUN, neighbour} & {row["name"] for row in trefoil("vm", "list")["vms"]})
ec2.delete_security_group(GroupId=group)
trefoil("network", "delete", RUN)
nothing_new_since(before)
print("machines, networks, groups, addresses, volumes and tags, both ways; one quota, bill and audit trail")
