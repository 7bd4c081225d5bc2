"""What a tenant holds, as both APIs list it. As a program, it runs a command that must leave nothing new behind."""

import subprocess
import sys
import time

import boto3
import jmespath
from common import ec2, trefoil

elb, scaling = boto3.client("elbv2"), boto3.client("autoscaling")
LISTS = [
    (ec2.describe_instances, "Reservations[].Instances[] | [?State.Name != 'terminated'].InstanceId"),
    (ec2.describe_volumes, "Volumes[].VolumeId"),
    (ec2.describe_images, "Images[].ImageId"),
    (ec2.describe_snapshots, "Snapshots[].SnapshotId"),
    (ec2.describe_key_pairs, "KeyPairs[].KeyPairId"),
    (ec2.describe_security_groups, "SecurityGroups[].GroupId"),
    (ec2.describe_addresses, "Addresses[].AllocationId"),
    (ec2.describe_vpcs, "Vpcs[].VpcId"),
    (ec2.describe_subnets, "Subnets[].SubnetId"),
    (ec2.describe_route_tables, "RouteTables[].RouteTableId"),
    (ec2.describe_internet_gateways, "InternetGateways[].InternetGatewayId"),
    (ec2.describe_nat_gateways, "NatGateways[?State != 'deleted'].NatGatewayId"),
    (ec2.describe_launch_templates, "LaunchTemplates[].LaunchTemplateId"),
    (elb.describe_load_balancers, "LoadBalancers[].LoadBalancerArn"),
    (elb.describe_target_groups, "TargetGroups[].TargetGroupArn"),
    (scaling.describe_auto_scaling_groups, "AutoScalingGroups[].AutoScalingGroupARN"),
]
# These lists also have what AWS clients do not see: directors, automatic addresses and retired images.
NATIVE_LISTS = {"vm": "vms", "floating-ip": "floating_ips", "image": "images", "volume": "volumes", "network": "networks"}


def described():
    return {one for describe, path in LISTS for one in jmespath.search(path, describe())}


def holdings():
    return described() | {row["id"] for noun, rows in NATIVE_LISTS.items() for row in trefoil(noun, "list")[rows]}


def nothing_new_since(before):
    """Waits for deletions that are under way."""
    deadline = time.monotonic() + 90
    while new := holdings() - before:
        assert time.monotonic() < deadline, f"left behind: {sorted(new)}"
        time.sleep(1)


if __name__ == "__main__":
    held = holdings()
    subprocess.run(sys.argv[1:], check=True)
    nothing_new_since(held)
    print("it passed, and the tenant holds nothing new")
