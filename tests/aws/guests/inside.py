"""The Debian of LAB_DEBIAN_FILE finds its volumes by their device names, reads its metadata, and ends by its own shutdown."""

import json
import os
import subprocess
import tempfile
import time

from common import RUN, ec2, launch, reaches, trefoil, until
from scene import BOOT, EVERYWHERE, tcp

# The owner's own commands must not replace the cloud's.
USER_DATA = "#cloud-config\nbootcmd: [mkfs.ext4 -L first /dev/xvdf]\n"
WALK = """
import json, urllib.request
def get(path):
    return urllib.request.urlopen("http://169.254.169.254/latest/" + path).read().decode()
def walk(path):
    return {name: (walk if name[-1] == "/" else get)(path + name) for name in get(path).splitlines() if name != "public-keys/"}
print(json.dumps(walk("meta-data/") | walk("dynamic/")))
"""

trefoil("flavor", "create", RUN, "--vcpus", "1", "--memory", "512M", "--disk", "4GiB", operator=True)
trefoil("image", "import", os.environ["LAB_DEBIAN_FILE"], "--name", RUN, "--timeout", "10m")
group = ec2.create_security_group(GroupName=RUN, Description="SSH")["GroupId"]
ec2.authorize_security_group_ingress(GroupId=group, IpPermissions=tcp(22, EVERYWHERE))
secret = ec2.create_key_pair(KeyName=RUN, KeyType="ed25519")["KeyMaterial"]
machine = launch(
    ImageId=f"resolve:ssm:/trefoil/images/{RUN}",
    InstanceType=RUN,
    KeyName=RUN,
    SecurityGroupIds=[group],
    UserData=USER_DATA,
    BlockDeviceMappings=[{"DeviceName": "/dev/sdf", "Ebs": {"VolumeSize": 1}}],
    MetadataOptions={"HttpTokens": "optional", "InstanceMetadataTags": "enabled"},
    InstanceInitiatedShutdownBehavior="terminate",
)
row = reaches(machine, "running", BOOT)


def runs(line, script=""):
    time.sleep(3)
    options = ["BatchMode=yes", "StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null", "ConnectTimeout=30"]
    with tempfile.NamedTemporaryFile("w") as key:
        print(secret, file=key, flush=True)
        ssh = ["ssh", "-F", "/dev/null", "-i", key.name, *(f"-o{it}" for it in options), f"debian@{row['PublicIpAddress']}", line]
        return subprocess.run(ssh, input=script, capture_output=True, text=True, check=False).stdout.strip()


until("it lets its key in", lambda: runs("id"), BOOT)
assert runs("sudo blkid -o value -s LABEL /dev/sdf") == "first", runs("sudo tail -n 99 /var/log/cloud-init-output.log")
later = ec2.create_volume(AvailabilityZone=row["Placement"]["AvailabilityZone"], Size=2)["VolumeId"]
until("it is ready", lambda: ec2.describe_volumes(VolumeIds=[later])["Volumes"][0]["State"] == "available")
ec2.attach_volume(VolumeId=later, InstanceId=machine, Device="/dev/xvdh")
sizes = "sudo blockdev --getsize64 /dev/sdh /dev/xvdh"
until("a later volume has both names", lambda: runs(sizes).split() == [str(2 << 30)] * 2, 240)
ec2.create_tags(Resources=[machine], Tags=[{"Key": "stage", "Value": "live"}, {"Key": "empty", "Value": ""}])

told = until("it reads its tags", lambda: (it := json.loads(runs("python3", WALK))).get("tags/") and it)
(reservation,), (card,) = ec2.describe_instances(InstanceIds=[machine])["Reservations"], row["NetworkInterfaces"]
(subnet,) = ec2.describe_subnets(SubnetIds=[row["SubnetId"]])["Subnets"]
flat = told | told["placement/"] | told["network/"]["interfaces/"]["macs/"][card["MacAddress"] + "/"]
flat |= json.loads(told["instance-identity/"]["document"])
expected = {
    "ami-id imageId": row["ImageId"],
    "instance-id instanceId": machine,
    "instance-type instanceType security-groups": RUN,
    "local-hostname": row["PrivateDnsName"],
    "local-ipv4 local-ipv4s privateIp": row["PrivateIpAddress"],
    "public-hostname public-ipv4": row["PublicDnsName"],
    "reservation-id": reservation["ReservationId"],
    "owner-id accountId": reservation["OwnerId"],
    "availability-zone availabilityZone": subnet["AvailabilityZone"],
    "availability-zone-id": subnet["AvailabilityZoneId"],
    "region": ec2.meta.region_name,
    "interface-id": card["NetworkInterfaceId"],
    "security-group-ids": group,
    "subnet-id": row["SubnetId"],
    "subnet-ipv4-cidr-block": subnet["CidrBlock"],
    "vpc-id": row["VpcId"],
    "tags/": {"instance/": {"stage": "live", "empty": ""}},
    "block-device-mapping/": {"ami": "xvda", "root": row["RootDeviceName"], "ebs1": "sdf", "ebs2": "xvdh"},
}
for names, value in expected.items():
    assert all(flat[name] == value for name in names.split()), (names, value, flat)
runs("sudo poweroff")
reaches(machine, "terminated", BOOT)
print("user data formats /dev/xvdf; a later volume has both names; the metadata is as described; a shutdown terminates it")
