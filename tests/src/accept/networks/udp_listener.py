"""Leads a port of the only load balancer to some instances by UDP, through the AWS API.

udp_listener.py PORT TARGET_PORT ADDRESS…
"""

import sys

import boto3

port, target_port, *addresses = sys.argv[1:]
ec2, elb = boto3.client("ec2"), boto3.client("elbv2")
(balancer,) = elb.describe_load_balancers()["LoadBalancers"]
(group,) = elb.create_target_group(Name="by-aws", Protocol="UDP", Port=int(target_port), VpcId=balancer["VpcId"])["TargetGroups"]
instances = [it for row in ec2.describe_instances()["Reservations"] for it in row["Instances"]]
targets = [{"Id": it["InstanceId"]} for it in instances if it["PrivateIpAddress"] in addresses]
elb.register_targets(TargetGroupArn=group["TargetGroupArn"], Targets=targets)
forward = [{"Type": "forward", "TargetGroupArn": group["TargetGroupArn"]}]
elb.create_listener(LoadBalancerArn=balancer["LoadBalancerArn"], Protocol="UDP", Port=int(port), DefaultActions=forward)
