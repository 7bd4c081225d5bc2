"""Packer builds an image. As a program it does so without SSH, starts a machine from the image, and removes both."""

import os
import re
import subprocess
import tempfile
from pathlib import Path

from common import ec2, launch, reaches, terminate


def build(**variables):
    """Returns the id of the new image."""
    line = ["packer", "build", "-color=false", Path(__file__).parent.resolve() / "image.pkr.hcl"]
    with tempfile.TemporaryDirectory() as work:
        ended = subprocess.run(line, cwd=work, env=os.environ | variables, stdout=subprocess.PIPE, text=True, check=False)
    print(ended.stdout)
    assert ended.returncode == 0, ended.stdout[-500:]
    (made,) = ec2.describe_images(ImageIds=re.findall(r"ami-\w+", ended.stdout)[-1:])["Images"]
    assert made["State"] == "available" and made["Tags"] == [{"Key": "Role", "Value": "base"}], made
    return made["ImageId"]


if __name__ == "__main__":
    built = build()
    machine = launch(ImageId=built)
    reaches(machine, "running")
    terminate(machine)
    ec2.deregister_image(ImageId=built)
