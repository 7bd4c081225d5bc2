"""One thing of each kind, and with them a valid request for each action and a plausible value for each parameter."""

import base64

from common import LARGER_TYPE, RUN, TYPE, ec2, image, launch, reaches, until
from holdings import elb, scaling

PUBLIC_KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIO6mFLRVoPOzBdlpe8lJwl+1feBnYw508rBUlZpbFQ43"
EVERYWHERE = "0.0.0.0/0"
TAGS = [{"Key": "kind", "Value": "specimen"}]

subnet = ec2.describe_subnets(Filters=[{"Name": "default-for-az", "Values": ["true"]}])["Subnets"][0]
vpc, zone = subnet["VpcId"], subnet["AvailabilityZone"]
key = ec2.import_key_pair(KeyName=RUN, PublicKeyMaterial=PUBLIC_KEY)["KeyPairId"]
group = ec2.create_security_group(GroupName=RUN, Description="Specimen")["GroupId"]
permission = {"IpProtocol": "tcp", "FromPort": 22, "ToPort": 22, "IpRanges": [{"CidrIp": "10.0.0.0/8"}]}
rule, egress_rule = (
    authorize(GroupId=group, IpPermissions=[permission])["SecurityGroupRules"][0]["SecurityGroupRuleId"]
    for authorize in (ec2.authorize_security_group_ingress, ec2.authorize_security_group_egress)
)
machine = launch(SubnetId=subnet["SubnetId"])
card = reaches(machine, "running")["NetworkInterfaces"][0]
ec2.create_tags(Resources=[machine], Tags=TAGS)
ec2.stop_instances(InstanceIds=[machine])
reaches(machine, "stopped")
own_image = ec2.create_image(InstanceId=machine, Name=RUN)["ImageId"]
volume, attached = (ec2.create_volume(AvailabilityZone=zone, Size=1)["VolumeId"] for _ in range(2))
until("the volumes are ready", lambda: all(row["State"] != "creating" for row in ec2.describe_volumes()["Volumes"]))
ec2.attach_volume(VolumeId=attached, InstanceId=machine, Device="/dev/sdf")
snapshot = ec2.create_snapshot(VolumeId=volume)["SnapshotId"]
address, free_address, nat_address = (ec2.allocate_address() for _ in range(3))
link = ec2.associate_address(AllocationId=address["AllocationId"], InstanceId=machine)["AssociationId"]
internet = ec2.describe_internet_gateways()["InternetGateways"][0]["InternetGatewayId"]
nat = ec2.create_nat_gateway(SubnetId=subnet["SubnetId"], AllocationId=nat_address["AllocationId"])["NatGateway"]["NatGatewayId"]
table = ec2.create_route_table(VpcId=vpc)["RouteTable"]["RouteTableId"]
side = ec2.create_subnet(VpcId=vpc, CidrBlock="172.31.200.0/24")["Subnet"]["SubnetId"]
table_link = ec2.associate_route_table(RouteTableId=table, SubnetId=side)["AssociationId"]
ec2.create_route(RouteTableId=table, DestinationCidrBlock=EVERYWHERE, GatewayId=internet)
acl = ec2.describe_network_acls()["NetworkAcls"][0]["NetworkAclId"]
balancer = elb.create_load_balancer(Name=RUN, Type="network", Subnets=[side], SecurityGroups=[group])["LoadBalancers"][0]["LoadBalancerArn"]
targets = elb.create_target_group(Name=RUN, Protocol="TCP", Port=80, VpcId=vpc)["TargetGroups"][0]["TargetGroupArn"]
forward = [{"Type": "forward", "TargetGroupArn": targets}]
listener = elb.create_listener(LoadBalancerArn=balancer, Protocol="TCP", Port=80, DefaultActions=forward)["Listeners"][0]["ListenerArn"]
elb.register_targets(TargetGroupArn=targets, Targets=[{"Id": machine}])
data = {"ImageId": image(), "InstanceType": TYPE}
template = ec2.create_launch_template(LaunchTemplateName=RUN, LaunchTemplateData=data)["LaunchTemplate"]["LaunchTemplateId"]
ec2.create_launch_template_version(LaunchTemplateId=template, LaunchTemplateData=data)
sizes = {"LaunchTemplate": {"LaunchTemplateId": template}, "MinSize": 1, "MaxSize": 2, "VPCZoneIdentifier": side}
scaling.create_auto_scaling_group(AutoScalingGroupName=RUN, Tags=TAGS, **sizes)
member = until("the group has a member", lambda: scaling.describe_auto_scaling_groups()["AutoScalingGroups"][0]["Instances"])[0]
tracking = {"TargetValue": 50.0, "PredefinedMetricSpecification": {"PredefinedMetricType": "ASGAverageCPUUtilization"}}
policy = {"PolicyType": "TargetTrackingScaling", "TargetTrackingConfiguration": tracking}
scaling.put_scaling_policy(AutoScalingGroupName=RUN, PolicyName=RUN, **policy)
reaches(member["InstanceId"], "running")
until("the image is ready", lambda: ec2.describe_images(ImageIds=[own_image])["Images"][0]["State"] == "available")
until("the snapshot is ready", lambda: ec2.describe_snapshots(SnapshotIds=[snapshot])["Snapshots"][0]["State"] == "completed")

# By the singular of a parameter's name.
VALUES = {
    name: value
    for names, value in [
        ("AllocationId", free_address["AllocationId"]),
        ("AssociationId", table_link),
        ("AutoScalingGroupName GroupName KeyName LaunchTemplateName PolicyName", RUN),
        ("AvailabilityZone ZoneName", zone),
        ("AvailabilityZoneId ZoneId", subnet["AvailabilityZoneId"]),
        ("CidrBlock", "172.31.201.0/24"),
        ("CidrIp CidrIpv4", "10.1.0.0/16"),
        ("CidrIpv6 Ipv6CidrBlock DestinationIpv6CidrBlock", "2001:db8::/64"),
        ("DestinationCidrBlock", EVERYWHERE),
        ("Device DeviceName", "/dev/sdg"),
        ("GatewayId InternetGatewayId", internet),
        ("Group GroupId SecurityGroup SecurityGroupId ReferencedGroupId", group),
        ("HealthCheckPath", "/well"),
        ("HealthCheckPort", "8080"),
        ("Id InstanceId Resource", machine),
        ("ImageId", own_image),
        ("InstanceType", LARGER_TYPE),
        ("IpProtocol", "tcp"),
        ("KeyPairId", key),
        ("LaunchTemplateId", template),
        ("ListenerArn", listener),
        ("LoadBalancerArn ResourceArn", balancer),
        ("NatGatewayId", nat),
        ("NetworkAclId", acl),
        ("NetworkInterfaceId", card["NetworkInterfaceId"]),
        ("PrivateIpAddress PrivateIPv4Address", card["PrivateIpAddress"][:-1] + "99"),
        ("PublicIp", free_address["PublicIp"]),
        ("PublicKeyMaterial", PUBLIC_KEY),
        ("RouteTableId", table),
        ("SecurityGroupRuleId", rule),
        ("SnapshotId", snapshot),
        ("Subnet SubnetId VPCZoneIdentifier", subnet["SubnetId"]),
        ("TargetGroupArn TargetGroupARN Identifier", targets),
        ("UserData", base64.b64encode(b"#!/bin/sh\n").decode()),
        ("Version SourceVersion DefaultVersion MinVersion MaxVersion", "2"),
        ("VolumeId", volume),
        ("VpcId", vpc),
    ]
    for name in names.split()
}

of_machine, of_group = {"InstanceId": machine}, {"GroupId": group, "IpPermissions": [permission]}
route = {"DestinationCidrBlock": EVERYWHERE}
described_rule = {"GroupId": group, "IpPermissions": [permission | {"IpRanges": [{"CidrIp": "10.0.0.0/8", "Description": "New"}]}]}
group_tags = {"Tags": [TAGS[0] | {"ResourceId": RUN, "ResourceType": "auto-scaling-group", "PropagateAtLaunch": False}]}
# What an action needs beyond plausible values for its required parameters.
REQUESTS = {
    "AssociateAddress": of_machine | {"AllocationId": free_address["AllocationId"]},
    "AssociateRouteTable": {"SubnetId": subnet["SubnetId"]},
    "AuthorizeSecurityGroupEgress": of_group,
    "AuthorizeSecurityGroupIngress": of_group,
    "CopyImage": {"SourceImageId": own_image, "SourceRegion": ec2.meta.region_name},
    "CreateAutoScalingGroup": sizes | {"AutoScalingGroupName": "another"},
    "CreateImage": {"InstanceId": member["InstanceId"]},
    "CreateLaunchTemplate": {"LaunchTemplateName": "another", "LaunchTemplateData": data},
    "CreateLaunchTemplateVersion": {"LaunchTemplateId": template, "LaunchTemplateData": data},
    "CreateListener": {"Protocol": "TCP", "Port": 81, "DefaultActions": forward},
    "CreateLoadBalancer": {"Type": "network", "Subnets": [side]},
    "CreateNatGateway": {"SubnetId": side, "AllocationId": free_address["AllocationId"]},
    "CreateNetworkAclEntry": {"RuleNumber": 110, "Protocol": "-1", "RuleAction": "allow", "CidrBlock": EVERYWHERE},
    "CreateOrUpdateTags": group_tags,
    "CreatePlacementGroup": {"GroupName": "another", "Strategy": "spread"},
    "CreateRoute": route | {"GatewayId": internet},
    "CreateSubnet": {"CidrBlock": VALUES["CidrBlock"]},
    "CreateTags": {"Tags": TAGS},
    "CreateTargetGroup": {"Protocol": "TCP", "Port": 80, "VpcId": vpc},
    "CreateVolume": {"AvailabilityZone": zone, "Size": 1},
    "CreateVpc": {"CidrBlock": "10.50.0.0/16"},
    "DeleteKeyPair": {"KeyName": RUN},
    "DeleteLaunchTemplate": {"LaunchTemplateId": template},
    "DeleteLaunchTemplateVersions": {"LaunchTemplateId": template},
    "DeleteNetworkAclEntry": {"RuleNumber": 100},
    "DeletePolicy": {"AutoScalingGroupName": RUN},
    "DeleteRoute": route,
    "DeleteSecurityGroup": {"GroupId": group},
    "DeleteTags": {"Tags": TAGS},
    "autoscaling:DeleteTags": group_tags,
    "DescribeLaunchTemplateVersions": {"LaunchTemplateId": template},
    "DescribeListeners": {"LoadBalancerArn": balancer},
    "DescribeImageAttribute": {"Attribute": "description"},
    "DescribeInstanceAttribute": {"Attribute": "instanceType"},
    "DescribeRules": {"ListenerArn": listener},
    "DescribeVpcAttribute": {"Attribute": "enableDnsSupport"},
    "DetachVolume": {"VolumeId": attached},
    "DisassociateAddress": {"AssociationId": link},
    "GetParameter": {"Name": "/trefoil/images/base"},
    "ModifyImageAttribute": {"Description": {"Value": "New"}},
    "ModifyInstanceAttribute": {"DisableApiTermination": {"Value": False}},
    "ModifyInstanceCreditSpecification": {"InstanceCreditSpecifications": [of_machine | {"CpuCredits": "standard"}]},
    "ModifyLaunchTemplate": {"LaunchTemplateId": template, "DefaultVersion": "1"},
    "ModifyListenerAttributes": {"Attributes": [{"Key": "tcp.idle_timeout.seconds", "Value": "350"}]},
    "ModifyLoadBalancerAttributes": {"Attributes": [{"Key": "deletion_protection.enabled", "Value": "false"}]},
    "ModifyNetworkInterfaceAttribute": {"Groups": [group]},
    "ModifySecurityGroupRules": {
        "SecurityGroupRules": [
            {"SecurityGroupRuleId": rule, "SecurityGroupRule": {"IpProtocol": "tcp", "FromPort": 1, "ToPort": 9, "CidrIpv4": EVERYWHERE}}
        ]
    },
    "ModifySubnetAttribute": {"MapPublicIpOnLaunch": {"Value": True}},
    "ModifyTargetGroupAttributes": {"Attributes": [{"Key": "deregistration_delay.timeout_seconds", "Value": "5"}]},
    "ModifyVolume": {"Size": 2},
    "ModifyVpcAttribute": {"EnableDnsHostnames": {"Value": True}},
    "PutScalingPolicy": policy,
    "RebootInstances": {"InstanceIds": [member["InstanceId"]]},
    "ReleaseAddress": {"AllocationId": free_address["AllocationId"]},
    "ReplaceNetworkAclEntry": {"RuleNumber": 100, "Protocol": "-1", "RuleAction": "allow", "CidrBlock": EVERYWHERE},
    "ReplaceRoute": route | {"GatewayId": internet},
    "RevokeSecurityGroupEgress": of_group,
    "RevokeSecurityGroupIngress": of_group,
    "RunInstances": data | {"MinCount": 1, "MaxCount": 1},
    "SetInstanceHealth": {"InstanceId": member["InstanceId"], "HealthStatus": "Healthy"},
    "SetSubnets": {"Subnets": [side]},
    "TerminateInstanceInAutoScalingGroup": {"InstanceId": member["InstanceId"]},
    "UpdateSecurityGroupRuleDescriptionsEgress": described_rule,
    "UpdateSecurityGroupRuleDescriptionsIngress": described_rule,
}
