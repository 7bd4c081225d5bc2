"""Checks instance refreshes, suspended processes, and instances that leave their group."""

from common import LARGER_TYPE, RUN, TYPE, ec2, image, instance, reaches, refused, terminate, trefoil, until
from holdings import scaling

NAMED = {"AutoScalingGroupName": RUN}


def group():
    return scaling.describe_auto_scaling_groups(AutoScalingGroupNames=[RUN])["AutoScalingGroups"][0]


def members():
    until("two are in service", lambda: [it["LifecycleState"] for it in group()["Instances"]] == ["InService"] * 2)
    return [it["InstanceId"] for it in group()["Instances"]]


def shown(started):
    (row,) = scaling.describe_instance_refreshes(**NAMED, InstanceRefreshIds=[started["InstanceRefreshId"]])["InstanceRefreshes"]
    return row


made = ec2.create_launch_template(LaunchTemplateName=RUN, LaunchTemplateData={"ImageId": image(), "InstanceType": TYPE})["LaunchTemplate"]
ec2.create_launch_template_version(LaunchTemplateName=RUN, SourceVersion="1", LaunchTemplateData={"InstanceType": LARGER_TYPE})
upkeep = {"MaxInstanceLifetime": 86400, "InstanceMaintenancePolicy": {"MinHealthyPercentage": 100, "MaxHealthyPercentage": 200}}
place = ",".join(it["SubnetId"] for it in ec2.describe_subnets()["Subnets"][:2])
sizes = {"MinSize": 1, "DesiredCapacity": 2, "MaxSize": 2, "HealthCheckGracePeriod": 600}
scaling.create_auto_scaling_group(**NAMED, **upkeep, **sizes, LaunchTemplate={"LaunchTemplateName": RUN}, VPCZoneIdentifier=place)
assert upkeep.items() <= group().items()
old = members()

wanted = {"LaunchTemplate": {"LaunchTemplateId": made["LaunchTemplateId"], "Version": "2"}}
wish = {"InstanceWarmup": 0, "CheckpointPercentages": [50, 100], "CheckpointDelay": 3600, "ScaleInProtectedInstances": "Refresh"}
half = scaling.start_instance_refresh(**NAMED, DesiredConfiguration=wanted, Preferences=wish | {"StandbyInstances": "Ignore"})
until("it pauses", lambda: "pauses" in shown(half).get("StatusReason", ""))
assert (shown(half)["PercentageComplete"], shown(half)["DesiredConfiguration"]) == (50, wanted)
assert (wish | upkeep["InstanceMaintenancePolicy"]).items() <= shown(half)["Preferences"].items()
with refused("InstanceRefreshInProgress"):
    scaling.start_instance_refresh(**NAMED)
assert shown(scaling.cancel_instance_refresh(**NAMED))["Status"] == "Cancelled" and group()["LaunchTemplate"]["Version"] == "$Default"
with refused("ActiveInstanceRefreshNotFound"):
    scaling.cancel_instance_refresh(**NAMED)
kept = members()[1]
rest = scaling.start_instance_refresh(**NAMED, DesiredConfiguration=wanted, Preferences={"InstanceWarmup": 0, "SkipMatching": True})
until("it is done", lambda: shown(rest)["Status"] == "Successful")
assert members()[0] == kept and not set(old) & set(members()) and group()["LaunchTemplate"]["Version"] == "2"
assert len({(it["InstanceType"], it["AvailabilityZone"]) for it in group()["Instances"] if it["InstanceType"] == LARGER_TYPE}) == 2
assert trefoil("scaling-group", "refresh", RUN, "--warmup", "0s", "--wait")["refreshes"][0]["replaced"] == 2
cleared = {"MinHealthyPercentage": -1, "MaxHealthyPercentage": -1}
scaling.update_auto_scaling_group(**NAMED, MaxInstanceLifetime=0, InstanceMaintenancePolicy=cleared)
assert not upkeep.keys() & group().keys()

stopped, sick = members()
scaling.suspend_processes(**NAMED, ScalingProcesses=["HealthCheck", "AZRebalance"])
ec2.stop_instances(InstanceIds=[stopped])
reaches(stopped, "stopped")
assert members() == [stopped, sick] and len(group()["SuspendedProcesses"]) == 2
scaling.resume_processes(**NAMED)
reaches(stopped, "terminated")
with refused("ValidationError", "grace"):
    scaling.set_instance_health(InstanceId=sick, HealthStatus="Unhealthy")
scaling.set_instance_health(InstanceId=sick, HealthStatus="Unhealthy", ShouldRespectGracePeriod=False)
reaches(sick, "terminated")
free = members()[0]
(activity,) = scaling.detach_instances(**NAMED, InstanceIds=[free], ShouldDecrementDesiredCapacity=True)["Activities"]
assert activity["Description"].startswith("Detaching") and (group()["DesiredCapacity"], group()["SuspendedProcesses"]) == (1, [])
assert scaling.describe_warm_pool(**NAMED)["Instances"] == scaling.describe_load_balancers(**NAMED)["LoadBalancers"] == []
scaling.delete_auto_scaling_group(**NAMED, ForceDelete=True)
until("the group is gone", lambda: not scaling.describe_auto_scaling_groups()["AutoScalingGroups"])
assert instance(free)["State"]["Name"] == "running" and "aws:autoscaling:groupName" not in str(instance(free)["Tags"])
terminate(free)
