"""What the checks share. They run under `tests/aws/in-tenant`."""

import hashlib
import json
import os
import subprocess
import tempfile
import time
import uuid
from contextlib import contextmanager
from pathlib import Path

import boto3
from botocore.exceptions import ClientError

ec2 = boto3.client("ec2")
TYPE = os.environ["LAB_TYPE"]
LARGER_TYPE = os.environ["LAB_LARGER_TYPE"]
RUN = "run-" + uuid.uuid4().hex[:8]


def image():
    """Returns the id of the public image."""
    by_name = [{"Name": "name", "Values": [os.environ["LAB_IMAGE"]]}]
    return ec2.describe_images(Owners=["amazon"], Filters=by_name)["Images"][0]["ImageId"]


@contextmanager
def refused(code, saying=""):
    """Expects this error code, and a message that contains `saying`."""
    try:
        yield
    except ClientError as error:
        found = error.response["Error"]
        assert found["Code"] == code and saying in found["Message"], error
    else:
        raise AssertionError(f"expected {code}")


def until(what, ask, seconds=120):
    """Polls `ask` until it returns something true, and returns that."""
    deadline = time.monotonic() + seconds
    while not (answer := ask()):
        assert time.monotonic() < deadline, f"waited {seconds} s in vain for: {what}"
        time.sleep(0.2)
    return answer


def instance(instance_id):
    return ec2.describe_instances(InstanceIds=[instance_id])["Reservations"][0]["Instances"][0]


def reaches(instance_id, state, seconds=120):
    """Waits until the instance has this state, and returns it."""
    until(f"{instance_id} is {state}", lambda: instance(instance_id)["State"]["Name"] == state, seconds)
    return instance(instance_id)


def launch(**more):
    """Starts one instance, and returns its id."""
    wish = {"ImageId": image(), "InstanceType": TYPE, "MinCount": 1, "MaxCount": 1} | more
    return ec2.run_instances(**wish)["Instances"][0]["InstanceId"]


def terminate(*ids):
    ec2.terminate_instances(InstanceIds=list(ids))
    for one in ids:
        reaches(one, "terminated")


def command(*words, operator=False):
    """Runs the command line as the key's user, or as the operator, in the key's tenant."""
    token = {} if operator else {"TREFOIL_TOKEN": Path(os.environ["LAB_MEMBER_TOKEN_FILE"]).read_text().strip()}
    line = [os.environ["TREFOIL_BIN"], *words]
    return subprocess.run(line, env=os.environ | token, capture_output=True, text=True, check=False)


def trefoil(*words, operator=False):
    """Runs the command line, which must succeed, and returns its JSON."""
    ended = command(*words, "--output", "json", operator=operator)
    assert ended.returncode == 0, f"trefoil {' '.join(words)}: {ended.stderr}"
    return json.loads(ended.stdout or "null")


def session_of(key):
    """Returns a boto3 session for the JSON of `access-key create`."""
    return boto3.Session(key["access_key_id"], key["secret_access_key"])


def import_as_vendors(system, name, *more, operator=False):
    """Imports a small disk as the catalogue's Debian 13 or Ubuntu 24.04, from a mirror in a folder. Returns its AMI's id."""
    (entry,) = [it for it in trefoil("image", "catalogue")["images"] if it["name"] == system]
    with tempfile.TemporaryDirectory() as mirror:
        disk, sums = (Path(mirror, entry[key].removeprefix("https://")) for key in ("url", "checksums"))
        disk.parent.mkdir(parents=True)
        disk.write_bytes((name.encode().ljust(510, b"\0") + b"\x55\xaa").ljust(1 << 20, b"\0"))
        sums.write_text(f"{hashlib.sha256(disk.read_bytes()).hexdigest()}  {disk.name}\n")
        made = trefoil("image", "import", system, "--name", name, "--mirror", mirror, "--min-memory", "1M", *more, operator=operator)
    return image()[:-12] + made["id"].removeprefix("img-").zfill(12)
