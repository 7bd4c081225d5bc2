"""Instances and their network interfaces."""

import base64
import gzip
from contextlib import ExitStack

from common import LARGER_TYPE, RUN, TYPE, command, ec2, image, instance, launch, reaches, refused, terminate, trefoil, until

IMAGE = image()
WISH = {"ImageId": IMAGE, "InstanceType": TYPE, "MinCount": 1, "MaxCount": 1}
ODD = "<&>\"' é"
ZONES = ec2.describe_availability_zones()["AvailabilityZones"]


def tags(kind, value):
    return {"ResourceType": kind, "Tags": [{"Key": "of", "Value": value}]}


def attribute(instance_id, name):
    return ec2.describe_instance_attribute(InstanceId=instance_id, Attribute=name)


def found(*filters, **more):
    by = [{"Name": name, "Values": [value]} for name, value in filters]
    pages = ec2.get_paginator("describe_instances").paginate(Filters=by, **more)
    return sorted(pages.search("Reservations[].Instances[].InstanceId"))


def volume(volume_id):
    return ec2.describe_volumes(VolumeIds=[volume_id])["Volumes"][0]


def refusals():
    before = found()
    for more in [
        {"IamInstanceProfile": {"Name": "admin"}},
        {"InstanceMarketOptions": {"MarketType": "spot"}},
        {"Placement": {"Tenancy": "dedicated"}},
        {"HibernationOptions": {"Configured": True}},
        {"NetworkInterfaces": [{"DeviceIndex": 0}, {"DeviceIndex": 1}]},
        {"BlockDeviceMappings": [{"DeviceName": "/dev/xvda", "Ebs": {"DeleteOnTermination": False}}]},
        {"BlockDeviceMappings": [{"DeviceName": "/dev/sdf", "Ebs": {"VolumeSize": 1, "Encrypted": True}}]},
    ]:
        with refused("UnsupportedOperation"):
            ec2.run_instances(**WISH | more)
    for code, more in [
        ("InvalidParameterValue", {"InstanceType": "x9.none"}),
        ("InvalidParameterValue", {"MinCount": 2}),
        ("InvalidParameterValue", {"PrivateIpAddress": "192.0.2.1"}),
        ("InvalidAMIID.NotFound", {"ImageId": IMAGE[:-6] + "999999"}),
        ("InvalidKeyPair.NotFound", {"KeyName": "nobody"}),
        ("InvalidGroup.NotFound", {"SecurityGroups": ["nobody"]}),
        ("InvalidSubnetID.NotFound", {"SubnetId": "subnet-12345678"}),
        ("InvalidBlockDeviceMapping", {"BlockDeviceMappings": [{"DeviceName": "/dev/sdf"}]}),
        ("DryRunOperation", {"DryRun": True}),
    ]:
        with refused(code):
            ec2.run_instances(**WISH | more)
    with refused("InvalidInstanceID.Malformed"):
        instance("web")
    with refused("InvalidInstanceID.NotFound"):
        instance("i-0123456789abcdef0")
    assert found() == before


def launch_with_everything(undo, group):
    """Returns an instance whose options all read back."""
    ec2.create_key_pair(KeyName=RUN, KeyType="ed25519")
    undo.callback(ec2.delete_key_pair, KeyName=RUN)
    packed = gzip.compress(b"#cloud-config\r\n")
    wish = WISH | {
        "ClientToken": RUN,
        "KeyName": RUN,
        "UserData": packed,
        "SecurityGroups": [RUN],
        "Placement": {"AvailabilityZone": ZONES[-1]["ZoneName"]},
        "Monitoring": {"Enabled": True},
        "EbsOptimized": True,
        "DisableApiTermination": True,
        "CreditSpecification": {"CpuCredits": "unlimited"},
        "CapacityReservationSpecification": {"CapacityReservationPreference": "none"},
        "MaintenanceOptions": {"AutoRecovery": "disabled"},
        "PrivateDnsNameOptions": {"EnableResourceNameDnsARecord": False},
        "MetadataOptions": {"HttpTokens": "optional", "HttpPutResponseHopLimit": 2, "HttpEndpoint": "enabled"},
        "TagSpecifications": [tags("instance", ODD), tags("volume", "disk"), tags("network-interface", "card")],
        "BlockDeviceMappings": [
            {"DeviceName": "/dev/xvda", "Ebs": {"VolumeSize": 2, "VolumeType": "gp3", "Iops": 3000, "Throughput": 125}},
            {"DeviceName": "/dev/sdf", "Ebs": {"VolumeSize": 1, "VolumeType": "standard"}},
            {"DeviceName": "/dev/sdg", "Ebs": {"VolumeSize": 1, "DeleteOnTermination": False}},
            {"DeviceName": "/dev/sdh", "NoDevice": ""},
        ],
    }
    one = ec2.run_instances(**wish)["Instances"][0]["InstanceId"]
    assert [row["InstanceId"] for row in ec2.run_instances(**wish)["Instances"]] == [one]
    with refused("IdempotentParameterMismatch"):
        ec2.run_instances(**wish | {"InstanceType": LARGER_TYPE})
    row = reaches(one, "running")
    assert (row["ImageId"], row["InstanceType"], row["KeyName"], row["ClientToken"]) == (IMAGE, TYPE, RUN, RUN), row
    assert row["Tags"] == [{"Key": "of", "Value": ODD}] and row["SecurityGroups"] == [{"GroupId": group, "GroupName": RUN}]
    assert row["Placement"]["AvailabilityZone"] == ZONES[-1]["ZoneName"] and row["PrivateDnsName"].endswith(".internal")
    assert row["Monitoring"]["State"] == "enabled" and row["EbsOptimized"]
    for name in ["CapacityReservationSpecification", "MaintenanceOptions", "PrivateDnsNameOptions", "MetadataOptions"]:
        assert wish[name].items() <= row[name].items(), row[name]
    assert row["PublicIpAddress"] == row["NetworkInterfaces"][0]["Association"]["PublicIp"]
    assert ec2.describe_addresses()["Addresses"] == []
    assert base64.b64decode(attribute(one, "userData")["UserData"]["Value"]) == packed
    disks = {it["DeviceName"]: volume(it["Ebs"]["VolumeId"]) for it in row["BlockDeviceMappings"]}
    shapes = {device: (it["Size"], it["VolumeType"]) for device, it in disks.items()}
    assert shapes == {"/dev/xvda": (2, "gp3"), "/dev/sdf": (1, "standard"), "/dev/sdg": (1, "gp2")}, shapes
    assert all(it["Tags"] == [{"Key": "of", "Value": "disk"}] for it in disks.values())
    return one


def attributes(one):
    def credits(**which):
        return [row["CpuCredits"] for row in ec2.describe_instance_credit_specifications(**which)["InstanceCreditSpecifications"]]

    assert credits() == ["unlimited"]
    ec2.modify_instance_credit_specification(InstanceCreditSpecifications=[{"InstanceId": one, "CpuCredits": "standard"}])
    assert (credits(), credits(InstanceIds=[one])) == ([], ["standard"])
    for change, state in [(ec2.unmonitor_instances, "disabled"), (ec2.monitor_instances, "enabled")]:
        change(InstanceIds=[one])
        assert instance(one)["Monitoring"]["State"] == state
    ec2.modify_instance_attribute(InstanceId=one, EbsOptimized={"Value": False})
    assert attribute(one, "ebsOptimized")["EbsOptimized"] == {"Value": False}
    options = ec2.modify_instance_metadata_options(InstanceId=one, HttpEndpoint="disabled")["InstanceMetadataOptions"]
    assert (options["HttpEndpoint"], options["HttpTokens"], options["HttpPutResponseHopLimit"]) == ("disabled", "optional", 2)
    ec2.modify_instance_metadata_options(InstanceId=one, HttpTokens="required", HttpPutResponseHopLimit=3)
    assert trefoil("vm", "metadata", one)["details"]["metadata"] == {"off": True, "tokens_optional": False, "hop_limit": 3}
    for is_checked, ranges in [(False, ["0.0.0.0/0"]), (True, [])]:
        ec2.modify_instance_attribute(InstanceId=one, SourceDestCheck={"Value": is_checked})
        found = ec2.describe_instance_attribute(InstanceId=one, Attribute="sourceDestCheck")
        assert found["SourceDestCheck"]["Value"] == is_checked
        assert trefoil("vm", "show", one)["nics"][0]["forwards"] == ranges
    with refused("InvalidParameterCombination"):
        ec2.modify_instance_attribute(InstanceId=one, EbsOptimized={"Value": True}, DisableApiTermination={"Value": False})
    for change in [{"InstanceType": {"Value": LARGER_TYPE}}, {"UserData": {"Value": b"new"}}]:
        with refused("IncorrectInstanceState"):
            ec2.modify_instance_attribute(InstanceId=one, **change)


def power(one):
    def statuses(**more):
        rows = ec2.describe_instance_status(InstanceIds=[one], IncludeManagedResources=True, **more)["InstanceStatuses"]
        return [row["InstanceStatus"]["Status"] for row in rows]

    assert statuses() == ["ok"] and ec2.get_console_output(InstanceId=one, Latest=True)["InstanceId"] == one
    ec2.reboot_instances(InstanceIds=[one])
    address = instance(one)["PublicIpAddress"]
    change = ec2.stop_instances(InstanceIds=[one], Force=True, SkipOsShutdown=True)["StoppingInstances"][0]
    assert (change["PreviousState"]["Name"], change["CurrentState"]["Name"]) == ("running", "stopping"), change
    assert reaches(one, "stopped")["StateReason"]["Code"] == "Client.UserInitiatedShutdown"
    assert (statuses(), statuses(IncludeAllInstances=True)) == ([], ["not-applicable"])
    assert ec2.stop_instances(InstanceIds=[one])["StoppingInstances"][0]["CurrentState"]["Name"] == "stopped"
    with refused("IncorrectInstanceState"):
        ec2.reboot_instances(InstanceIds=[one])
    ec2.modify_instance_attribute(InstanceId=one, InstanceType={"Value": LARGER_TYPE})
    ec2.modify_instance_attribute(InstanceId=one, UserData={"Value": b"#!/bin/sh\ntrue\n"})
    assert command("vm", "user-data", one).stdout == "#!/bin/sh\ntrue\n"
    assert ec2.start_instances(InstanceIds=[one])["StartingInstances"][0]["CurrentState"]["Name"] == "pending"
    row = reaches(one, "running")
    assert (row["InstanceType"], row["CpuOptions"]["CoreCount"], row["PublicIpAddress"]) == (LARGER_TYPE, 2, address)


def interface(one, group):
    card = instance(one)["NetworkInterfaces"][0]["NetworkInterfaceId"]
    by_tag = [{"Name": "tag:of", "Values": ["card"]}, {"Name": "group-id", "Values": [group]}]
    (row,) = ec2.describe_network_interfaces(Filters=by_tag, IncludeManagedResources=True)["NetworkInterfaces"]
    assert (row["NetworkInterfaceId"], row["Attachment"]["InstanceId"]) == (card, one)
    by_name = [{"Name": "group-name", "Values": ["default"]}, {"Name": "vpc-id", "Values": [row["VpcId"]]}]
    default = ec2.describe_security_groups(Filters=by_name)["SecurityGroups"][0]["GroupId"]
    ec2.modify_network_interface_attribute(NetworkInterfaceId=card, Groups=[default])
    ec2.modify_network_interface_attribute(NetworkInterfaceId=card, Description={"Value": ODD})
    kept = {"AttachmentId": row["Attachment"]["AttachmentId"], "DeleteOnTermination": True}
    ec2.modify_network_interface_attribute(NetworkInterfaceId=card, Attachment=kept)
    (row,) = ec2.describe_network_interfaces(NetworkInterfaceIds=[card])["NetworkInterfaces"]
    assert ([it["GroupId"] for it in row["Groups"]], row["Description"]) == ([default], ODD)
    ec2.modify_instance_attribute(InstanceId=one, Groups=[group, default])
    assert {it["GroupId"] for it in attribute(one, "groupSet")["Groups"]} == {group, default}
    with refused("InvalidNetworkInterfaceID.NotFound"):
        ec2.describe_network_interfaces(NetworkInterfaceIds=[card[:-1] + "7"])


def termination(one):
    with refused("OperationNotPermitted"):
        ec2.terminate_instances(InstanceIds=[one])
    ec2.modify_instance_attribute(InstanceId=one, Attribute="disableApiTermination", Value="false")
    disks = {it["DeviceName"]: it["Ebs"]["VolumeId"] for it in instance(one)["BlockDeviceMappings"]}
    swapped = [
        {"DeviceName": "/dev/sdf", "Ebs": {"DeleteOnTermination": False, "VolumeId": disks["/dev/sdf"]}},
        {"DeviceName": "/dev/sdg", "Ebs": {"DeleteOnTermination": True}},
    ]
    ec2.modify_instance_attribute(InstanceId=one, BlockDeviceMappings=swapped)
    ec2.terminate_instances(InstanceIds=[one], Force=True, SkipOsShutdown=True)
    row = reaches(one, "terminated")
    assert row["Tags"] == [{"Key": "of", "Value": ODD}] and row["SecurityGroups"] == [] and "SubnetId" not in row
    assert ec2.terminate_instances(InstanceIds=[one])["TerminatingInstances"][0]["CurrentState"]["Name"] == "terminated"
    with refused("IncorrectInstanceState"):
        ec2.start_instances(InstanceIds=[one])
    assert one in [it["name"] for it in trefoil("vm", "list", "--deleted")["vms"]]
    until("one volume is left", lambda: [it["VolumeId"] for it in ec2.describe_volumes()["Volumes"]] == [disks["/dev/sdf"]])
    until("it is free", lambda: volume(disks["/dev/sdf"])["State"] == "available")
    ec2.delete_volume(VolumeId=disks["/dev/sdf"])


def in_a_small_subnet(undo):
    vpc = ec2.create_vpc(CidrBlock="10.9.0.0/16")["Vpc"]["VpcId"]
    undo.callback(ec2.delete_vpc, VpcId=vpc)
    subnet = ec2.create_subnet(VpcId=vpc, CidrBlock="10.9.1.0/28", AvailabilityZone=ZONES[0]["ZoneName"])["Subnet"]["SubnetId"]
    undo.callback(ec2.delete_subnet, SubnetId=subnet)
    group = ec2.create_security_group(GroupName="small", Description="Small", VpcId=vpc)["GroupId"]
    undo.callback(ec2.delete_security_group, GroupId=group)
    card = {"DeviceIndex": 0, "SubnetId": subnet, "Groups": [group], "AssociatePublicIpAddress": True, "Description": ODD}
    first = launch(NetworkInterfaces=[card | {"PrivateIpAddresses": [{"PrivateIpAddress": "10.9.1.9", "Primary": True}]}])
    undo.callback(terminate, first)
    row = instance(first)
    assert (row["PrivateIpAddress"], row["SubnetId"], row["VpcId"]) == ("10.9.1.9", subnet, vpc) and "PublicIpAddress" in row
    assert row["NetworkInterfaces"][0]["Description"] == ODD
    with refused("InvalidIPAddress.InUse"):
        launch(SubnetId=subnet, PrivateIpAddress="10.9.1.9")
    with refused("InvalidParameterValue", "zone of the subnet"):
        launch(SubnetId=subnet, Placement={"AvailabilityZoneId": ZONES[1]["ZoneId"]})
    with refused("InsufficientFreeAddressesInSubnet"):
        launch(SubnetId=subnet, MinCount=11, MaxCount=12)
    made = ec2.run_instances(**WISH | {"SubnetId": subnet, "SecurityGroupIds": [group], "MinCount": 2, "MaxCount": 50})
    ids = [row["InstanceId"] for row in made["Instances"]]
    undo.callback(terminate, *ids)
    assert [row["AmiLaunchIndex"] for row in made["Instances"]] == list(range(10))
    assert not any("PublicIpAddress" in row for row in made["Instances"])
    assert len(ec2.describe_instances(InstanceIds=ids, IncludeManagedResources=True)["Reservations"]) == 1
    assert found(("reservation-id", made["ReservationId"]), PaginationConfig={"PageSize": 5}) == ids
    assert found(("instance.group-name", "sm*"), ("network-interface.addresses.private-ip-address", "10.9.1.9")) == [first]
    assert found(("subnet-id", subnet), ("instance-state-name", "stopped")) == []


def from_the_command_line():
    made = trefoil("vm", "create", RUN, "--flavor", TYPE, "--floating-ip", "false", "--metadata", "open", "--no-wait")
    (one,) = found(("private-ip-address", made["nics"][0]["ip"]))
    row = instance(one)
    assert row["MetadataOptions"]["HttpTokens"] == "optional" and "PublicIpAddress" not in row
    terminate(one)


refusals()
with ExitStack() as undo:
    group = ec2.create_security_group(GroupName=RUN, Description="Machines")["GroupId"]
    undo.callback(ec2.delete_security_group, GroupId=group)
    one = launch_with_everything(undo, group)
    attributes(one)
    power(one)
    interface(one, group)
    termination(one)
    in_a_small_subnet(undo)
from_the_command_line()
assert trefoil("floating-ip", "list")["floating_ips"] == []
