"""Launch templates and Auto Scaling groups."""

import base64
import gzip
import os

import boto3
from common import LARGER_TYPE, RUN, TYPE, command, ec2, image, instance, reaches, refused, terminate, trefoil, until

scaling, elb = boto3.client("autoscaling"), boto3.client("elbv2")
TEXT = '<&>" é'
INVALID = "ValidationError"
NAMED = {"AutoScalingGroupName": f"{RUN} web"}
USER_DATA = base64.b64encode(gzip.compress(b"#!/bin/sh\n")).decode()


def tags(row):
    return {tag["Key"]: tag["Value"] for tag in row["Tags"]}


def group():
    found = scaling.describe_auto_scaling_groups(AutoScalingGroupNames=list(NAMED.values()))["AutoScalingGroups"]
    return found[0] if found else None


def serving(count, without=()):
    """Waits until the group has exactly this many instances, all in service, and returns their ids."""

    def ask():
        states = {it["InstanceId"]: it["LifecycleState"] for it in group()["Instances"]}
        is_done = list(states.values()) == ["InService"] * count and not states.keys() & set(without)
        return is_done and [sorted(states)]

    return until(f"{count} instances are in service", ask)[0]


def check_templates(subnet, firewall):
    data = {
        "ImageId": image(),
        "InstanceType": TYPE,
        "UserData": USER_DATA,
        "SecurityGroupIds": [firewall],
        "Monitoring": {"Enabled": True},
        "MetadataOptions": {"HttpTokens": "required", "HttpPutResponseHopLimit": 2},
        "BlockDeviceMappings": [{"DeviceName": "/dev/xvda", "Ebs": {"VolumeSize": 2}}, {"DeviceName": "/dev/sdb", "NoDevice": ""}],
        "TagSpecifications": [{"ResourceType": "instance", "Tags": [{"Key": "from", "Value": TEXT}, {"Key": "empty", "Value": ""}]}],
    }
    own = [{"ResourceType": "launch-template", "Tags": [{"Key": "run", "Value": RUN}]}]
    wish = {"LaunchTemplateName": RUN, "LaunchTemplateData": data, "VersionDescription": TEXT, "TagSpecifications": own}
    made = ec2.create_launch_template(**wish, ClientToken=RUN)["LaunchTemplate"]
    it = {"LaunchTemplateId": made["LaunchTemplateId"]}
    assert ec2.create_launch_template(**wish, ClientToken=RUN)["LaunchTemplate"] == made
    with refused("InvalidLaunchTemplateName.AlreadyExistsException"):
        ec2.create_launch_template(**wish)
    with refused("InvalidLaunchTemplateName.NotFoundException"):
        ec2.describe_launch_templates(LaunchTemplateNames=["none"])
    with refused("InvalidLaunchTemplateName.NotFoundException"):
        ec2.delete_launch_template(LaunchTemplateName="none")
    with refused("UnsupportedOperation", "LaunchTemplateData.IamInstanceProfile"):
        ec2.create_launch_template_version(**it, LaunchTemplateData={"IamInstanceProfile": {"Name": "admin"}})
    with refused("UnsupportedOperation", "KernelId"):
        ec2.create_launch_template_version(**it, LaunchTemplateData={"KernelId": "aki-1"})
    with refused("InvalidKeyPair.NotFound"):
        ec2.create_launch_template_version(**it, LaunchTemplateData={"KeyName": "none"})
    assert ec2.describe_launch_templates(Filters=[{"Name": "tag:run", "Values": [RUN]}])["LaunchTemplates"] == [made]

    def versions(**more):
        return ec2.describe_launch_template_versions(**it, **more)["LaunchTemplateVersions"]

    assert [(one["LaunchTemplateData"], one["VersionDescription"]) for one in versions()] == [(data, TEXT)], versions()
    larger = {"InstanceType": LARGER_TYPE}
    second = ec2.create_launch_template_version(**it, SourceVersion="1", LaunchTemplateData=larger)["LaunchTemplateVersion"]
    assert (second["VersionNumber"], second["DefaultVersion"], second["LaunchTemplateData"]) == (2, False, data | larger)
    ec2.create_launch_template_version(**it, LaunchTemplateData=larger)
    assert [one["VersionNumber"] for one in versions()] == [3, 2, 1]
    assert [one["LaunchTemplateData"] for one in versions(Versions=["$Latest"])] == [larger]
    assert [one["VersionNumber"] for one in versions(MaxVersion="2", Filters=[{"Name": "instance-type", "Values": [LARGER_TYPE]}])] == [2]
    with refused("InvalidLaunchTemplateId.VersionNotFound"):
        versions(Versions=["9"])
    with refused(INVALID, "an image and a flavor"):
        scaling.create_auto_scaling_group(**NAMED, LaunchTemplate=it | {"Version": "3"}, MinSize=0, MaxSize=1, VPCZoneIdentifier=subnet)
    deleted = ec2.delete_launch_template_versions(**it, Versions=["1", "3", "9"])
    assert [one["VersionNumber"] for one in deleted["SuccessfullyDeletedLaunchTemplateVersions"]] == [3]
    assert [one["VersionNumber"] for one in deleted["UnsuccessfullyDeletedLaunchTemplateVersions"]] == [1, 9]
    changed = ec2.modify_launch_template(**it, DefaultVersion="2")["LaunchTemplate"]
    assert (changed["DefaultVersionNumber"], changed["LatestVersionNumber"]) == (2, 2)

    mine = [{"ResourceType": "instance", "Tags": [{"Key": "empty", "Value": "no"}]}]
    one = ec2.run_instances(LaunchTemplate=it, InstanceType=TYPE, SubnetId=subnet, TagSpecifications=mine, MinCount=1, MaxCount=1)
    one = one["Instances"][0]
    assert (one["InstanceType"], one["SecurityGroups"][0]["GroupId"]) == (TYPE, firewall)
    origin = {"aws:ec2launchtemplate:id": it["LaunchTemplateId"], "aws:ec2launchtemplate:version": "2"}
    assert tags(one) == {"from": TEXT, "empty": "no"} | origin, tags(one)
    terminate(one["InstanceId"])
    return it


def check_creation(template, subnets, targets):
    wish = NAMED | {"LaunchTemplate": template | {"Version": "1"}, "MinSize": 1, "MaxSize": 3, "DesiredCapacity": 2}
    wish |= {"VPCZoneIdentifier": ",".join(subnets[:2]), "TargetGroupARNs": [targets], "HealthCheckGracePeriod": 300}
    wish["Tags"] = [{"Key": "from", "Value": "group", "PropagateAtLaunch": True}, {"Key": "own", "Value": TEXT, "PropagateAtLaunch": False}]
    for wrong, saying in [
        ({"DesiredCapacity": 4}, "desired"),
        ({"MaxSize": 251}, "max"),
        ({"VPCZoneIdentifier": "subnet-0123456789abcdef0"}, "subnet"),
        ({"LaunchTemplate": {"LaunchTemplateName": "none"}}, "none"),
        ({"LoadBalancerNames": ["old"]}, "LoadBalancerNames"),
        ({"MaxInstanceLifetime": 60}, "lifetime"),
        ({"TerminationPolicies": ["AllocationStrategy"]}, "TerminationPolicies"),
    ]:
        with refused(INVALID, saying):
            scaling.create_auto_scaling_group(**wish | wrong)
    assert group() is None
    scaling.create_auto_scaling_group(**wish)
    with refused("AlreadyExists"):
        scaling.create_auto_scaling_group(**wish)
    ids, seen = serving(2), group()
    for name in ["MinSize", "MaxSize", "DesiredCapacity", "VPCZoneIdentifier", "TargetGroupARNs", "HealthCheckGracePeriod"]:
        assert seen[name] == wish[name], (name, seen[name])
    assert seen["LaunchTemplate"] == wish["LaunchTemplate"] | {"LaunchTemplateName": RUN}
    assert {instance(one)["SubnetId"] for one in ids} == set(subnets[:2])
    member = instance(ids[0])
    assert (member["InstanceType"], member["Monitoring"]["State"], member["MetadataOptions"]["HttpPutResponseHopLimit"]) == (
        TYPE,
        "enabled",
        2,
    )
    assert tags(member)["from"] == "group" and "own" not in tags(member)
    assert tags(member)["aws:autoscaling:groupName"] == NAMED["AutoScalingGroupName"]
    assert ec2.describe_instance_attribute(InstanceId=ids[0], Attribute="userData")["UserData"]["Value"] == USER_DATA
    assert registered(targets) == ids
    with refused("ResourceInUse"):
        scaling.delete_auto_scaling_group(**NAMED)


def registered(targets):
    return sorted(it["Target"]["Id"] for it in elb.describe_target_health(TargetGroupArn=targets)["TargetHealthDescriptions"])


def check_members(template, subnets, targets):
    first, second = serving(2)
    scaling.update_auto_scaling_group(**NAMED, LaunchTemplate=template | {"Version": "$Latest"})
    ec2.terminate_instances(InstanceIds=[first])
    _, third = serving(2, without=[first])
    assert (instance(third)["InstanceType"], registered(targets)) == (LARGER_TYPE, [second, third])
    with refused("ScalingActivityInProgress"):
        scaling.set_desired_capacity(**NAMED, DesiredCapacity=3, HonorCooldown=True)
    scaling.set_instance_protection(**NAMED, InstanceIds=[second], ProtectedFromScaleIn=True)
    scaling.set_desired_capacity(**NAMED, DesiredCapacity=1)
    assert serving(1) == [second]
    with refused(INVALID, "minimum"):
        scaling.terminate_instance_in_auto_scaling_group(InstanceId=second, ShouldDecrementDesiredCapacity=True)
    ended = scaling.terminate_instance_in_auto_scaling_group(InstanceId=second, ShouldDecrementDesiredCapacity=False)["Activity"]
    assert second in ended["Description"]
    [fourth] = serving(1, without=[second])
    [activity] = scaling.describe_scaling_activities(**NAMED, ActivityIds=[ended["ActivityId"]])["Activities"]
    assert (activity["StatusCode"], activity["Progress"]) == ("Successful", 100)
    late = [{"Name": "StartTimeLowerBound", "Values": ["2999-01-01T00:00:00Z"]}]
    assert scaling.describe_scaling_activities(**NAMED, Filters=late)["Activities"] == []
    assert fourth in scaling.describe_scaling_activities(**NAMED, MaxRecords=1)["Activities"][0]["Description"]
    scaling.update_auto_scaling_group(**NAMED, VPCZoneIdentifier=subnets[2])
    [fifth] = serving(1, without=[fourth])
    assert instance(fifth)["SubnetId"] == subnets[2]
    [details] = scaling.describe_auto_scaling_instances(InstanceIds=[fifth])["AutoScalingInstances"]
    assert (details["AutoScalingGroupName"], details["LaunchTemplate"]["Version"]) == (NAMED["AutoScalingGroupName"], "2")

    scaling.detach_load_balancer_target_groups(**NAMED, TargetGroupARNs=[targets])
    assert (registered(targets), scaling.describe_traffic_sources(**NAMED)["TrafficSources"]) == ([], [])
    with refused(INVALID, "not part of the group"):
        scaling.detach_traffic_sources(**NAMED, TrafficSources=[{"Identifier": targets}])
    scaling.attach_traffic_sources(**NAMED, TrafficSources=[{"Identifier": targets, "Type": "elbv2"}])
    attached = scaling.describe_load_balancer_target_groups(**NAMED)["LoadBalancerTargetGroups"]
    assert (registered(targets), attached) == ([fifth], [{"LoadBalancerTargetGroupARN": targets, "State": "InService"}])


def check_tags_and_policy():
    of = {"ResourceId": NAMED["AutoScalingGroupName"], "ResourceType": "auto-scaling-group"}
    scaling.create_or_update_tags(Tags=[of | {"Key": "own", "Value": TEXT, "PropagateAtLaunch": True}])
    scaling.delete_tags(Tags=[of | {"Key": "from"}, of | {"Key": "own", "Value": "other"}])
    found = scaling.describe_tags(Filters=[{"Name": "auto-scaling-group", "Values": [of["ResourceId"]]}])["Tags"]
    assert found == [of | {"Key": "own", "Value": TEXT, "PropagateAtLaunch": True}], found
    assert scaling.describe_auto_scaling_groups(Filters=[{"Name": "tag:own", "Values": ["other"]}])["AutoScalingGroups"] == []
    target = {
        "PredefinedMetricSpecification": {"PredefinedMetricType": "ASGAverageCPUUtilization"},
        "TargetValue": 62.5,
        "DisableScaleIn": True,
    }
    wish = NAMED | {"PolicyName": "cpu load", "PolicyType": "TargetTrackingScaling", "TargetTrackingConfiguration": target}
    arn = scaling.put_scaling_policy(**wish)["PolicyARN"]
    assert scaling.put_scaling_policy(**wish, EstimatedInstanceWarmup=60)["PolicyARN"] == arn
    [policy] = scaling.describe_policies(**NAMED, PolicyNames=["cpu load"])["ScalingPolicies"]
    assert (policy["TargetTrackingConfiguration"], policy["EstimatedInstanceWarmup"], policy["Enabled"]) == (target, 60, True)
    with refused(INVALID, "one CPU target"):
        scaling.put_scaling_policy(**wish | {"PolicyName": "second"})
    with refused(INVALID, "PolicyType"):
        scaling.put_scaling_policy(**NAMED, PolicyName="step", AdjustmentType="ChangeInCapacity", ScalingAdjustment=1)
    scaling.delete_policy(PolicyName=arn)
    with refused(INVALID, "not found"):
        scaling.delete_policy(**NAMED, PolicyName="cpu load")


def check_failure_and_deletion(template):
    [member] = serving(1)
    assert ec2.delete_launch_template(**template)["LaunchTemplate"]["LaunchTemplateName"] == RUN
    trefoil("scaling-group", "set", NAMED["AutoScalingGroupName"], "--desired", "2")
    failed = [{"Name": "Status", "Values": ["Failed"]}]
    failure = until("a launch fails", lambda: scaling.describe_scaling_activities(**NAMED, Filters=failed)["Activities"])[0]
    assert template["LaunchTemplateId"] in failure["StatusMessage"], failure
    scaling.delete_auto_scaling_group(**NAMED, ForceDelete=True)
    until("the group is gone", lambda: group() is None)
    reaches(member, "terminated")
    with refused(INVALID, "not found"):
        scaling.delete_auto_scaling_group(**NAMED)


def check_native_things(vpc):
    name = f"{RUN}-native"
    trefoil("launch-template", "create", name, "--image", os.environ["LAB_IMAGE"], "--flavor", TYPE, "--machine-label", "tier=web")
    [version] = ec2.describe_launch_template_versions(LaunchTemplateName=name)["LaunchTemplateVersions"]
    data = version["LaunchTemplateData"]
    assert (data["ImageId"], tags(data["TagSpecifications"][0])) == (image(), {"tier": "web"})
    trefoil("scaling-group", "create", name, "--template", name, "--network", vpc, "--max", "2", "--cpu", "40")
    [seen] = scaling.describe_auto_scaling_groups(AutoScalingGroupNames=[name])["AutoScalingGroups"]
    assert (len(seen["VPCZoneIdentifier"].split(",")), seen["LaunchTemplate"]["Version"]) == (3, "$Default")
    scaling.update_auto_scaling_group(AutoScalingGroupName=name, MaxSize=1)
    assert "0 (0 to 1)" in command("scaling-group", "show", name).stdout
    scaling.delete_auto_scaling_group(AutoScalingGroupName=name)
    trefoil("launch-template", "delete", name)


def main():
    vpc = ec2.create_vpc(CidrBlock="10.94.0.0/16")["Vpc"]["VpcId"]
    subnets = [ec2.create_subnet(VpcId=vpc, CidrBlock=f"10.94.{at}.0/24")["Subnet"]["SubnetId"] for at in range(3)]
    firewall = ec2.create_security_group(VpcId=vpc, GroupName=RUN, Description="web")["GroupId"]
    targets = elb.create_target_group(Name=RUN, Protocol="TCP", Port=80, VpcId=vpc)["TargetGroups"][0]["TargetGroupArn"]
    template = check_templates(subnets[0], firewall)
    check_creation(template, subnets, targets)
    check_members(template, subnets, targets)
    check_tags_and_policy()
    check_failure_and_deletion(template)
    check_native_things(vpc)
    elb.delete_target_group(TargetGroupArn=targets)
    ec2.delete_security_group(GroupId=firewall)
    for subnet in subnets:
        ec2.delete_subnet(SubnetId=subnet)
    ec2.delete_vpc(VpcId=vpc)


main()
