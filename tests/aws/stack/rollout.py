"""Applies the stack in a folder with a vendor's image, plans no change, rolls out a second image, and destroys it."""

import os
import shutil
import subprocess
import sys
import tempfile

from common import ec2, import_as_vendors, until
from holdings import scaling

TYPE = f"-var=type={os.environ['LAB_TYPE']}"


def tofu(*words):
    subprocess.run(["tofu", *words, "-no-color"], cwd=work, check=True)


def all_have(image):
    (group,) = scaling.describe_auto_scaling_groups()["AutoScalingGroups"]
    return [it["ImageId"] for it in group["Instances"]] == [image] * 2


with tempfile.TemporaryDirectory() as work:
    shutil.copytree(sys.argv[1], work, dirs_exist_ok=True)
    tofu("init")
    images = []
    for name in "first", "second":
        images.append(import_as_vendors("ubuntu-24.04", name))
        tofu("apply", "-auto-approve", TYPE)
        until(f"the members have the {name} image", lambda: all_have(images[-1]), 600)
        tofu("plan", "-detailed-exitcode", TYPE)
    tofu("destroy", "-auto-approve", TYPE)
for image in images:
    ec2.deregister_image(ImageId=image)
