"""Applies and destroys the stack while the leader is killed every ten seconds, and the first reply to each change is lost."""

import json
import os
import shutil
import subprocess
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from common import LARGER_TYPE, TYPE, ec2, trefoil
from holdings import described, holdings, nothing_new_since, scaling
from relay import Relay

killed = []


def kill_leaders(enough):
    due = time.monotonic()
    while not enough.wait((due := due + 10) - time.monotonic()):
        controllers = trefoil("quorum", "status", operator=True)["controllers"]
        for leader in [row["name"] for row in controllers if row["role"] == "leader"]:
            for verb in "kill", "start":
                subprocess.run([os.environ["TREFOIL_BIN"], "lab", verb, leader], check=True, capture_output=True)
                enough.wait(2)
            killed.append(leader)


@contextmanager
def elections():
    enough = threading.Event()
    with ThreadPoolExecutor() as pool:
        killer = pool.submit(kill_leaders, enough)
        try:
            yield
        finally:
            enough.set()
        killer.result()


def of_scaling_group():
    """Returns the group's instances and their root volumes, which the state of OpenTofu does not name."""
    (group,) = scaling.describe_auto_scaling_groups()["AutoScalingGroups"]
    members = [row["InstanceId"] for row in group["Instances"]]
    assert len(members) == group["DesiredCapacity"] == 1, group
    volumes = ec2.describe_volumes(Filters=[{"Name": "attachment.instance-id", "Values": members}])["Volumes"]
    return {*members, *(row["VolumeId"] for row in volumes)}


relay = Relay.losing_replies_of(os.environ["AWS_ENDPOINT_URL"])
variables = {"TF_VAR_image": os.environ["LAB_IMAGE"], "TF_VAR_type": TYPE, "TF_VAR_larger_type": LARGER_TYPE}
environment = os.environ | variables | {"AWS_ENDPOINT_URL": relay.url, "TF_CLI_ARGS": "-no-color"}
before = holdings()
with tempfile.TemporaryDirectory() as work:

    def tofu(*words):
        subprocess.run(["tofu", *words], cwd=work, env=environment, check=True)

    shutil.copy(Path(__file__).parent / "stack/main.tf", work)
    tofu("init")
    with elections():
        tofu("apply", "-auto-approve")
    state = Path(work, "terraform.tfstate").read_text()
    unknown = [one for one in described() - before - of_scaling_group() if f'"{one}"' not in state]
    assert not unknown, f"made twice: {unknown}"
    assert [row["LatestVersionNumber"] for row in ec2.describe_launch_templates()["LaunchTemplates"]] == [1]
    with elections():
        tofu("destroy", "-auto-approve")
nothing_new_since(before)
resources = sum(row["mode"] == "managed" for row in json.loads(state)["resources"])
assert len(killed) > 1 and len(relay.lost) > resources
print(f"{resources} resources applied and destroyed under {len(killed)} kills and {len(relay.lost)} lost replies; none twice")
