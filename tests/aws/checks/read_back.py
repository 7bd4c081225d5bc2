"""The rarer parameters of launch templates and scaling groups read back as they were sent."""

from common import RUN, TYPE, ec2, image, reaches, terminate, until
from holdings import elb, holdings, nothing_new_since, scaling

before = holdings()
first, second = sorted(ec2.describe_subnets()["Subnets"], key=lambda row: row["AvailabilityZone"])[:2]
(group,) = ec2.describe_security_groups(GroupNames=["default"])["SecurityGroups"]
address = first["CidrBlock"].replace(".0/20", ".77")
plain = {"ImageId": image(), "InstanceType": TYPE}
card = {"DeviceIndex": 0, "SubnetId": first["SubnetId"], "Groups": [group["GroupId"]], "Description": "Front"}
card["AssociatePublicIpAddress"] = False
options = plain | {
    "EbsOptimized": True,
    "DisableApiTermination": True,
    "CapacityReservationSpecification": {"CapacityReservationPreference": "none"},
    "MetadataOptions": {"HttpEndpoint": "disabled"},
    "PrivateDnsNameOptions": {"EnableResourceNameDnsARecord": True},
    "MaintenanceOptions": {"AutoRecovery": "disabled"},
}
versions = [
    options
    | {"NetworkInterfaces": [card | {"PrivateIpAddress": address}], "Placement": {"AvailabilityZone": first["AvailabilityZone"]}},
    options
    | {
        "NetworkInterfaces": [card | {"PrivateIpAddresses": [{"PrivateIpAddress": address, "Primary": True}]}],
        "Placement": {"AvailabilityZoneId": first["AvailabilityZoneId"]},
    },
    plain,
]
ec2.create_launch_template(LaunchTemplateName=RUN, LaunchTemplateData=versions[0])
for data in versions[1:]:
    ec2.create_launch_template_version(LaunchTemplateName=RUN, LaunchTemplateData=data)
stored = ec2.describe_launch_template_versions(LaunchTemplateName=RUN)["LaunchTemplateVersions"]
assert {row["VersionNumber"]: row["LaunchTemplateData"] for row in stored} == dict(enumerate(versions, 1)), stored

for version in "1", "2":
    (made,) = ec2.run_instances(LaunchTemplate={"LaunchTemplateName": RUN, "Version": version}, MinCount=1, MaxCount=1)["Instances"]
    made = reaches(made["InstanceId"], "running")
    assert (made["PrivateIpAddress"], made.get("PublicIpAddress"), made["EbsOptimized"]) == (address, None, True), made
    assert made["MetadataOptions"]["HttpEndpoint"] == "disabled" and made["NetworkInterfaces"][0]["Description"] == "Front", made
    ec2.modify_instance_attribute(InstanceId=made["InstanceId"], DisableApiTermination={"Value": False})
    terminate(made["InstanceId"])


def settings(seconds, protected, strategy, preference):
    return {
        "AutoScalingGroupName": RUN,
        "DefaultCooldown": seconds,
        "DefaultInstanceWarmup": seconds + 1,
        "NewInstancesProtectedFromScaleIn": protected,
        "AvailabilityZoneDistribution": {"CapacityDistributionStrategy": strategy},
        "CapacityReservationSpecification": {"CapacityReservationPreference": preference},
    }


def reads(wish):
    (found,) = scaling.describe_auto_scaling_groups(AutoScalingGroupNames=[RUN])["AutoScalingGroups"]
    assert {name: found.get(name) for name in wish} == wish, found


wish = settings(20, True, "balanced-only", "none") | {"AvailabilityZones": [first["AvailabilityZone"]]}
scaling.create_auto_scaling_group(**wish, LaunchTemplate={"LaunchTemplateName": RUN, "Version": "3"}, MinSize=0, MaxSize=0)
reads(wish)
wish = settings(30, False, "balanced-best-effort", "default") | {"AvailabilityZoneIds": [second["AvailabilityZoneId"]]}
scaling.update_auto_scaling_group(**wish)
reads(wish)

targets = elb.create_target_group(Name=RUN, Protocol="TCP", Port=80, VpcId=first["VpcId"])["TargetGroups"][0]["TargetGroupArn"]
scaling.attach_load_balancer_target_groups(AutoScalingGroupName=RUN, TargetGroupARNs=[targets])
reads({"TargetGroupARNs": [targets]})

scaling.delete_auto_scaling_group(AutoScalingGroupName=RUN)
until("the group is gone", lambda: not scaling.describe_auto_scaling_groups()["AutoScalingGroups"])
elb.delete_target_group(TargetGroupArn=targets)
ec2.delete_launch_template(LaunchTemplateName=RUN)
nothing_new_since(before)
print("passed")
