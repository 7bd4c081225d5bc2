"""Elastic IPs."""

from common import RUN, ec2, instance, launch, reaches, refused, terminate, trefoil


def address(allocation):
    return ec2.describe_addresses(AllocationIds=[allocation])["Addresses"][0]


tags = [{"Key": "run", "Value": f'{RUN} <&>"'}]
made = ec2.allocate_address(Domain="vpc", TagSpecifications=[{"ResourceType": "elastic-ip", "Tags": tags}])
first, ip = made["AllocationId"], made["PublicIp"]
second = ec2.allocate_address(PublicIpv4Pool="amazon", NetworkBorderGroup=ec2.meta.region_name)["AllocationId"]
page = ec2.describe_addresses_attribute(MaxResults=1)
assert [row["AllocationId"] for row in ec2.describe_addresses_attribute(NextToken=page["NextToken"])["Addresses"]] == [second]
assert address(first)["Tags"] == tags and "AssociationId" not in address(first)
assert ip in [row["address"] for row in trefoil("floating-ip", "list")["floating_ips"]]
assert ec2.describe_addresses_attribute(AllocationIds=[first], Attribute="domain-name")["Addresses"][0]["PublicIp"] == ip
with refused("UnsupportedOperation", "Address"):
    ec2.allocate_address(Address="192.0.2.1")

vpc = ec2.create_vpc(CidrBlock="10.78.0.0/16")["Vpc"]["VpcId"]
subnet = ec2.create_subnet(VpcId=vpc, CidrBlock="10.78.1.0/24")["Subnet"]["SubnetId"]
web, inner = launch(), launch(SubnetId=subnet)
automatic = reaches(web, "running")["PublicIpAddress"]
card = reaches(inner, "running")["NetworkInterfaces"][0]["NetworkInterfaceId"]
with refused("InvalidAddress.NotFound"):
    ec2.describe_addresses(PublicIps=[automatic])
with refused("InvalidAddress.NotFound"):
    ec2.release_address(PublicIp=automatic)
with refused("Gateway.NotAttached"):
    ec2.associate_address(AllocationId=first, InstanceId=inner)
gateway = ec2.create_internet_gateway()["InternetGateway"]["InternetGatewayId"]
ec2.attach_internet_gateway(InternetGatewayId=gateway, VpcId=vpc)

# It takes the place of the automatic address, and moves unless that is forbidden.
old = ec2.associate_address(PublicIp=ip, InstanceId=web)["AssociationId"]
assert instance(web)["PublicIpAddress"] == ip and (address(first)["InstanceId"], address(first)["AssociationId"]) == (web, old)
with refused("Resource.AlreadyAssociated"):
    ec2.associate_address(AllocationId=first, InstanceId=inner, AllowReassociation=False)
new = ec2.associate_address(AllocationId=first, NetworkInterfaceId=card, PrivateIpAddress="10.78.1.4")["AssociationId"]
assert instance(web)["PublicIpAddress"] != ip
with refused("InvalidParameterValue", "PrivateIpAddress"):
    ec2.associate_address(AllocationId=first, InstanceId=inner, PrivateIpAddress="10.78.1.5")
with refused("InvalidAssociationID.NotFound"):
    ec2.disassociate_address(AssociationId=old)
(found,) = ec2.describe_addresses(Filters=[{"Name": "association-id", "Values": [new]}])["Addresses"]
assert (found["NetworkInterfaceId"], found["PrivateIpAddress"]) == (card, instance(inner)["PrivateIpAddress"])
with refused("InvalidIPAddress.InUse"):
    ec2.release_address(AllocationId=first)
for _ in range(2):
    ec2.disassociate_address(AssociationId=new)
assert "PublicIpAddress" not in instance(inner)
ec2.associate_address(AllocationId=first, InstanceId=inner)
ec2.disassociate_address(PublicIp=ip)
assert "InstanceId" not in address(first)

# A second address frees the first. In the default VPC, one that is in use can be released.
for one in (first, second):
    ec2.associate_address(AllocationId=one, InstanceId=web)
assert "InstanceId" not in address(first) and address(second)["InstanceId"] == web
ec2.release_address(AllocationId=second)
assert "PublicIpAddress" in instance(web), "it gets an automatic address again"
with refused("InvalidAllocationID.NotFound"):
    ec2.release_address(AllocationId=second)

ec2.associate_address(AllocationId=first, InstanceId=inner)
terminate(web, inner)
assert "AssociationId" not in address(first)
ec2.release_address(PublicIp=ip)
ec2.detach_internet_gateway(InternetGatewayId=gateway, VpcId=vpc)
ec2.delete_internet_gateway(InternetGatewayId=gateway)
ec2.delete_subnet(SubnetId=subnet)
ec2.delete_vpc(VpcId=vpc)
