"""Key pairs. OpenSSH and OpenSSL say whether keys and fingerprints are right."""

import hashlib
import subprocess
import tempfile
import uuid
from pathlib import Path

import boto3
from common import ec2, refused, trefoil

folder = tempfile.TemporaryDirectory()
FILE = Path(folder.name) / "key"
TAGS = [{"Key": "team", "Value": "<a&b>"}]
SPECIFIED = [{"ResourceType": "key-pair", "Tags": TAGS}]


def run(*words, given=None):
    return subprocess.run([str(word) for word in words], input=given, capture_output=True, check=True).stdout


def public_of(private):
    FILE.touch(0o600)
    FILE.write_text(private)
    return run("ssh-keygen", "-y", "-f", FILE).decode().split()[:2]


def described(name):
    return ec2.describe_key_pairs(KeyNames=[name], IncludePublicKey=True)["KeyPairs"][0]


rsa = ec2.create_key_pair(KeyName="My key (1)", KeyFormat="pem", TagSpecifications=SPECIFIED)
public, shown = public_of(rsa["KeyMaterial"]), described("My key (1)")
assert shown["PublicKey"] == f"{public[0]} {public[1]} My key (1)\n"
assert (shown["KeyType"], shown["Tags"], rsa["Tags"], shown["KeyPairId"]) == ("rsa", TAGS, TAGS, rsa["KeyPairId"])
der = run("openssl", "pkcs8", "-in", FILE, "-topk8", "-nocrypt", "-outform", "DER")
assert rsa["KeyFingerprint"] == shown["KeyFingerprint"] == hashlib.sha1(der).digest().hex(":")

# An imported RSA key has another fingerprint: that of its public half.
imported = ec2.import_key_pair(KeyName="imported", PublicKeyMaterial=" ".join([*public, "ann@laptop\n"]), TagSpecifications=SPECIFIED)
der = run("openssl", "rsa", "-in", FILE, "-pubout", "-outform", "DER")
assert (imported["KeyFingerprint"], imported["Tags"]) == (hashlib.md5(der).digest().hex(":"), TAGS)

# A client that repeats a request whose answer was lost gets the same key.
repeating, invocation = boto3.client("ec2"), str(uuid.uuid4())


def repeat(request, **_):
    request.headers["amz-sdk-invocation-id"] = invocation


repeating.meta.events.register("before-send", repeat)
small, again = (repeating.create_key_pair(KeyName="small", KeyType="ed25519") for _ in range(2))
assert (again["KeyPairId"], again["KeyMaterial"]) == (small["KeyPairId"], small["KeyMaterial"])
assert described("small")["PublicKey"].split()[:2] == public_of(small["KeyMaterial"])
assert run("ssh-keygen", "-l", "-f", FILE).decode().split()[1] == "SHA256:" + small["KeyFingerprint"].rstrip("=")
run("ssh-keygen", "-Y", "sign", "-n", "test", "-f", FILE, given=b"text")

for name, value, expected in [
    ("key-name", "My*", [rsa]),
    ("fingerprint", small["KeyFingerprint"], [small]),
    ("tag:team", "<a&b>", [rsa, imported]),
    ("key-pair-id", imported["KeyPairId"], [imported]),
]:
    found = ec2.describe_key_pairs(Filters=[{"Name": name, "Values": [value]}])["KeyPairs"]
    assert [it["KeyPairId"] for it in found] == [it["KeyPairId"] for it in expected], name
assert "PublicKey" not in ec2.describe_key_pairs(KeyPairIds=[rsa["KeyPairId"]])["KeyPairs"][0]

with refused("InvalidKeyPair.Duplicate"):
    ec2.create_key_pair(KeyName="small", KeyType="ed25519")
with refused("InvalidKeyPair.NotFound"):
    described("absent")
with refused("UnsupportedOperation", "KeyFormat"):
    ec2.create_key_pair(KeyName="putty", KeyFormat="ppk")
with refused("InvalidParameterValue", "KeyName"):
    ec2.create_key_pair(KeyName="schlüssel")
with refused("DryRunOperation"):
    ec2.create_key_pair(KeyName="dry", DryRun=True)
for material in ["no key", small["KeyMaterial"], " ".join(public)[:-20], "restrict " + " ".join(public)]:
    with refused("InvalidKey.Format"):
        ec2.import_key_pair(KeyName="bad", PublicKeyMaterial=material)

# Each side finds the other's key pairs by their names.
assert trefoil("key-pair", "show", "My key (1)")["public_key"] == shown["PublicKey"].strip()
trefoil("key-pair", "create", "native", " ".join(public), "--label", "made=here")
assert described("native")["Tags"] == [{"Key": "made", "Value": "here"}]
assert len(trefoil("key-pair", "list", "--label", "team")["key_pairs"]) == 2

assert ec2.delete_key_pair(KeyName="My key (1)")["KeyPairId"] == rsa["KeyPairId"]
assert ec2.delete_key_pair(KeyName="My key (1)")["Return"]
ec2.delete_key_pair(KeyPairId=small["KeyPairId"])
ec2.delete_key_pair(KeyName="native")
trefoil("key-pair", "delete", "imported")
assert ec2.describe_key_pairs()["KeyPairs"] == []
