"""A day's work with boto3, in the default VPC. It leaves nothing behind."""

import os
import uuid
from contextlib import ExitStack, contextmanager

import boto3
from botocore.exceptions import ClientError

ec2 = boto3.client("ec2")
RUN = "lab-" + uuid.uuid4().hex[:8]


def tags(kind):
    return [{"ResourceType": kind, "Tags": [{"Key": "run", "Value": RUN}]}]


def wait(waiter, **which):
    ec2.get_waiter(waiter).wait(**which, WaiterConfig={"Delay": 1, "MaxAttempts": 600})


def instance(instance_id):
    return ec2.describe_instances(InstanceIds=[instance_id])["Reservations"][0]["Instances"][0]


def terminate(ids):
    ec2.terminate_instances(InstanceIds=ids)
    wait("instance_terminated", InstanceIds=ids)


@contextmanager
def refused(code):
    try:
        yield
    except ClientError as error:
        assert error.response["Error"]["Code"] == code, error
    else:
        raise AssertionError(f"expected {code}")


account = boto3.client("sts").get_caller_identity()["Account"]
assert len(account) == 12 and account.isdigit()
by_name = [{"Name": "name", "Values": [os.environ["LAB_IMAGE"]]}]
image = ec2.describe_images(Owners=["self", "amazon"], Filters=by_name)["Images"][0]["ImageId"]
kind = os.environ.get("LAB_TYPE", "m5.large")
assert ec2.describe_instance_types(InstanceTypes=[kind])["InstanceTypes"][0]["VCpuInfo"]["DefaultVCpus"] > 0

with ExitStack() as undo:
    assert "PRIVATE KEY" in ec2.create_key_pair(KeyName=RUN)["KeyMaterial"]
    undo.callback(ec2.delete_key_pair, KeyName=RUN)
    with refused("InvalidKeyPair.Duplicate"):
        ec2.create_key_pair(KeyName=RUN)

    group = ec2.create_security_group(GroupName=RUN, Description="SSH")["GroupId"]
    undo.callback(ec2.delete_security_group, GroupId=group)
    ssh = [{"IpProtocol": "tcp", "FromPort": 22, "ToPort": 22, "IpRanges": [{"CidrIp": "198.51.100.0/24"}]}]
    rule = ec2.authorize_security_group_ingress(GroupId=group, IpPermissions=ssh)["SecurityGroupRules"][0]
    assert rule["SecurityGroupRuleId"].startswith("sgr-")
    with refused("InvalidPermission.Duplicate"):
        ec2.authorize_security_group_ingress(GroupId=group, IpPermissions=ssh)

    wish = dict(ImageId=image, InstanceType=kind, KeyName=RUN, SecurityGroupIds=[group], MinCount=2, MaxCount=2)
    with refused("DryRunOperation"):
        ec2.run_instances(**wish, DryRun=True)
    wish.update(ClientToken=RUN, TagSpecifications=tags("instance"))
    made = ec2.run_instances(**wish)["Instances"]
    ids = first, second = [row["InstanceId"] for row in made]
    undo.callback(terminate, ids)
    assert [row["InstanceId"] for row in ec2.run_instances(**wish)["Instances"]] == ids
    with refused("IdempotentParameterMismatch"):
        ec2.run_instances(**wish | {"MaxCount": 3})
    wait("instance_running", InstanceIds=ids)
    wait("instance_status_ok", InstanceIds=ids)

    ours = [{"Name": "tag:run", "Values": ["lab-*"]}, {"Name": "key-name", "Values": [RUN]}]
    pages = ec2.get_paginator("describe_instances").paginate(Filters=ours, PaginationConfig={"PageSize": 5})
    assert sorted(pages.search("Reservations[].Instances[].InstanceId")) == sorted(ids)

    address = ec2.allocate_address(Domain="vpc")
    undo.callback(ec2.release_address, AllocationId=address["AllocationId"])
    link = ec2.associate_address(AllocationId=address["AllocationId"], InstanceId=first)["AssociationId"]
    assert instance(first)["PublicIpAddress"] == address["PublicIp"]
    ec2.disassociate_address(AssociationId=link)

    zone = instance(first)["Placement"]["AvailabilityZone"]
    volume = ec2.create_volume(AvailabilityZone=zone, Size=1, TagSpecifications=tags("volume"))["VolumeId"]
    undo.callback(ec2.delete_volume, VolumeId=volume)
    wait("volume_available", VolumeIds=[volume])
    ec2.attach_volume(VolumeId=volume, InstanceId=first, Device="/dev/sdf")
    wait("volume_in_use", VolumeIds=[volume])
    with refused("VolumeInUse"):
        ec2.delete_volume(VolumeId=volume)
    ec2.detach_volume(VolumeId=volume, InstanceId=first, Device="/dev/sdf")
    wait("volume_available", VolumeIds=[volume])

    ec2.stop_instances(InstanceIds=[second])
    wait("instance_stopped", InstanceIds=[second])
    copy = ec2.create_image(InstanceId=second, Name=f"{RUN} (golden)")["ImageId"]
    undo.callback(ec2.deregister_image, ImageId=copy)
    wait("image_available", ImageIds=[copy])
    ec2.start_instances(InstanceIds=[second])
    wait("instance_running", InstanceIds=[second])

    ec2.modify_instance_attribute(InstanceId=first, DisableApiTermination={"Value": True})
    with refused("OperationNotPermitted"):
        ec2.terminate_instances(InstanceIds=[first])
    ec2.modify_instance_attribute(InstanceId=first, DisableApiTermination={"Value": False})

assert instance(first)["State"] == {"Code": 48, "Name": "terminated"}
with refused("InvalidGroup.NotFound"):
    ec2.describe_security_groups(GroupIds=[group])
print("passed")
