"""Packer provisions the Debian of LAB_DEBIAN_FILE over SSH, and a machine from its image has what it left there."""

import os
import subprocess
import tempfile
import time

from common import RUN, ec2, launch, reaches, terminate, trefoil, until
from packer import build
from scene import BOOT, EVERYWHERE, tcp

trefoil("flavor", "create", RUN, "--vcpus", "1", "--memory", "512M", "--disk", "4GiB", operator=True)
trefoil("image", "import", os.environ["LAB_DEBIAN_FILE"], "--name", RUN, "--timeout", "10m")
began = time.monotonic()
built = build(LAB_IMAGE=RUN, LAB_TYPE=RUN, LAB_SSH_USER="debian")
seconds = time.monotonic() - began

group = ec2.create_security_group(GroupName=RUN, Description="SSH")["GroupId"]
ec2.authorize_security_group_ingress(GroupId=group, IpPermissions=tcp(22, EVERYWHERE))
with tempfile.NamedTemporaryFile("w") as key:
    print(ec2.create_key_pair(KeyName=RUN, KeyType="ed25519")["KeyMaterial"], file=key, flush=True)
    machine = launch(ImageId=built, InstanceType=RUN, KeyName=RUN, SecurityGroupIds=[group])
    options = ["BatchMode=yes", "StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null", "ConnectTimeout=30"]
    address = reaches(machine, "running", BOOT)["PublicIpAddress"]
    ssh = ["ssh", "-F", "/dev/null", "-i", key.name, *(f"-o{option}" for option in options), f"debian@{address}"]

    def baked():
        time.sleep(3)
        return subprocess.run([*ssh, "cat /etc/baked"], capture_output=True, text=True, check=False).stdout

    assert until("the new machine lets its key in", baked, BOOT) == "by Packer\n"
terminate(machine)
print(f"built in {seconds:.0f} s; a machine from the image takes another key, and has the provisioner's file")
