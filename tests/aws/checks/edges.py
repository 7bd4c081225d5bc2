"""Checks what scripts and clients that were written for AWS rely on: device names, times, empty lists, and Apache Libcloud."""

import re
from urllib.parse import urlparse

import boto3
from common import RUN, TYPE, ec2, image, instance, launch, reaches, refused, terminate, until
from libcloud.common.exceptions import BaseHTTPError
from libcloud.compute.base import NodeSize
from libcloud.compute.drivers.ec2 import EC2NodeDriver


def disk(device, size, **more):
    return {"DeviceName": device, "Ebs": {"VolumeSize": size}, **more}


def volumes(machine):
    return ec2.describe_volumes(Filters=[{"Name": "attachment.instance-id", "Values": [machine]}])["Volumes"]


def attach_times(machine):
    own = {it["Ebs"]["VolumeId"]: it["Ebs"]["AttachTime"] for it in instance(machine)["BlockDeviceMappings"]}
    assert own == {it["VolumeId"]: it["Attachments"][0]["AttachTime"] for it in volumes(machine)}
    return own


with refused("InvalidParameterValue", "/dev/sdf"):
    launch(BlockDeviceMappings=[disk("banana", 1)])
with refused("InvalidBlockDeviceMapping", "twice"):
    launch(BlockDeviceMappings=[disk("/dev/sdf", 1), disk("/dev/xvdf", 1)])
ec2.create_launch_template(LaunchTemplateName=RUN, LaunchTemplateData={"BlockDeviceMappings": [disk("/dev/xvda", 2), disk("/dev/xvdf", 1)]})
for root, more in [("xvda", {}), ("/dev/vda", {}), ("/dev/sda1", {"LaunchTemplate": {"LaunchTemplateName": RUN}})]:
    machine = launch(BlockDeviceMappings=[disk(root, 3), disk("/dev/sdf", 1, NoDevice="")], **more)
    assert [it["Size"] for it in volumes(machine)] == [3], root
    terminate(machine)

machine = launch()
first = reaches(machine, "running")
data = ec2.create_volume(AvailabilityZone=first["Placement"]["AvailabilityZone"], Size=1)["VolumeId"]
until("it is ready", lambda: ec2.describe_volumes(VolumeIds=[data])["Volumes"][0]["State"] == "available")
ec2.attach_volume(VolumeId=data, InstanceId=machine, Device="/dev/sdf")
until("it is attached", lambda: all(it["Attachments"][0]["State"] == "attached" for it in volumes(machine)))
before = attach_times(machine)
ec2.modify_volume(VolumeId=data, Size=2)
ec2.stop_instances(InstanceIds=[machine])
assert re.fullmatch(r"User initiated \(20[-\d]{8} [:\d]{8} GMT\)", reaches(machine, "stopped")["StateTransitionReason"])
ec2.start_instances(InstanceIds=[machine])
assert first["LaunchTime"] < before[data] < reaches(machine, "running")["LaunchTime"] and attach_times(machine) == before
terminate(machine)

amazon = boto3.client("ssm").get_parameter(Name="/aws/service/ami-amazon-linux-latest/al2023-ami-kernel-default-x86_64")
with refused("InvalidAMIID.NotFound", "trefoil parameter set"):
    ec2.run_instances(ImageId=amazon["Parameter"]["Value"], InstanceType=TYPE, MinCount=1, MaxCount=1)
assert ec2.describe_vpc_endpoints(Filters=[{"Name": "vpc-id", "Values": [first["VpcId"]]}])["VpcEndpoints"] == []
with refused("InvalidVpnGatewayID.NotFound"):
    ec2.describe_vpn_gateways(VpnGatewayIds=["vgw-1"])


def driver(version):
    keys, at = boto3.Session().get_credentials(), urlparse(ec2.meta.endpoint_url)
    place = {"host": at.hostname, "port": at.port, "secure": at.scheme == "https", "region": ec2.meta.region_name}
    return EC2NodeDriver(keys.access_key, keys.secret_key, **place, signature_version=version)


try:
    answer = driver("2").list_nodes()
except BaseHTTPError as error:
    answer = str(error)
assert "signature version 4" in answer, answer
cloud = driver("4")
node = cloud.create_node("a b+c/ü", NodeSize(TYPE, TYPE, 0, 0, 0, 0, cloud), cloud.get_image(image()))
reaches(node.id, "running")
assert cloud.ex_create_tags(node, {"stage": "a&b=c"}) and cloud.stop_node(node)
reaches(node.id, "stopped")
[listed] = cloud.list_nodes(ex_node_ids=[node.id])
assert (listed.name, listed.extra["tags"]["stage"], listed.state) == ("a b+c/ü", "a&b=c", "stopped")
assert cloud.destroy_node(node)
reaches(node.id, "terminated")
