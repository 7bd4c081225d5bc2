"""The first reply to each change is lost, and boto3 repeats the call: it succeeds, and makes nothing twice."""

import os
from contextlib import ExitStack

import boto3
from botocore.config import Config
from common import RUN, TYPE, image, reaches
from holdings import described, holdings, nothing_new_since
from relay import Relay

relay = Relay.losing_replies_of(os.environ["AWS_ENDPOINT_URL"])
config = Config(retries={"mode": "standard"})
ec2, elb = (boto3.client(service, endpoint_url=relay.url, config=config) for service in ("ec2", "elbv2"))
before = holdings()

with ExitStack() as undo:
    vpc = ec2.create_vpc(CidrBlock="10.9.0.0/16")["Vpc"]["VpcId"]
    undo.callback(ec2.delete_vpc, VpcId=vpc)
    with_its_defaults = described()
    assert len([one for one in with_its_defaults - before if one.startswith("vpc-")]) == 1

    subnet = ec2.create_subnet(VpcId=vpc, CidrBlock="10.9.1.0/24")["Subnet"]["SubnetId"]
    undo.callback(ec2.delete_subnet, SubnetId=subnet)
    key = ec2.create_key_pair(KeyName=RUN, KeyType="ed25519")
    undo.callback(ec2.delete_key_pair, KeyPairId=key["KeyPairId"])
    assert "PRIVATE KEY" in key["KeyMaterial"]
    assert ec2.describe_key_pairs(KeyNames=[RUN])["KeyPairs"][0]["KeyFingerprint"] == key["KeyFingerprint"]
    group = ec2.create_security_group(GroupName=RUN, Description="Lost", VpcId=vpc)["GroupId"]
    undo.callback(ec2.delete_security_group, GroupId=group)
    rule = {"GroupId": group, "IpProtocol": "tcp", "FromPort": 22, "ToPort": 22, "CidrIp": "10.0.0.0/8"}
    assert len(ec2.authorize_security_group_ingress(**rule)["SecurityGroupRules"]) == 1
    ec2.revoke_security_group_ingress(**rule)
    address = ec2.allocate_address()["AllocationId"]
    undo.callback(ec2.release_address, AllocationId=address)
    targets = elb.create_target_group(Name=RUN, Protocol="TCP", Port=80, VpcId=vpc)["TargetGroups"][0]["TargetGroupArn"]
    undo.callback(elb.delete_target_group, TargetGroupArn=targets)
    assert described() - with_its_defaults == {subnet, key["KeyPairId"], group, address, targets}

    (made,) = ec2.run_instances(ImageId=image(), InstanceType=TYPE, SubnetId=subnet, MinCount=1, MaxCount=1)["Instances"]
    assert [one for one in described() - before if one.startswith("i-")] == [made["InstanceId"]]
    ec2.terminate_instances(InstanceIds=[made["InstanceId"]])
    reaches(made["InstanceId"], "terminated")

assert len(relay.lost) == 16, len(relay.lost)
nothing_new_since(before)
print("passed")
