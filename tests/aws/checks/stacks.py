"""Checks what public stacks use: vendors' images, SSM, options of instances, placement groups, and targets by address."""

import os

import boto3
from common import RUN, TYPE, ec2, import_as_vendors, instance, launch, reaches, refused, terminate, trefoil
from holdings import elb

ssm = boto3.client("ssm")
PATH = "/aws/service/canonical/ubuntu/server/24.04/stable/current/amd64/hvm/ebs-gp3/ami-id"
TAGS = [{"Key": "of", "Value": "a b"}]


def of_canonical():
    by_name = [{"Name": "name", "Values": ["ubuntu/images/hvm-ssd-gp3/ubuntu-noble-24.04-amd64-server-20??????"]}]
    return [it["ImageId"] for it in ec2.describe_images(Owners=["099720109477"], Filters=by_name)["Images"]]


own, other = import_as_vendors("ubuntu-24.04", "own"), import_as_vendors("ubuntu-24.04", RUN, "--tenant", "images", operator=True)
for how, found in [(["--with", os.environ["TREFOIL_TENANT"]], [own]), (["--public"], [own, other])]:
    trefoil("image", "share", RUN, "--tenant", "images", *how, operator=True)
    assert of_canonical() == found and ssm.get_parameter(Name=PATH)["Parameter"]["Value"] == found[-1]
ec2.create_tags(Resources=[own], Tags=TAGS)
for source, tags in [(own, TAGS), (other, [])]:
    copy = ec2.copy_image(SourceImageId=source, SourceRegion=ec2.meta.region_name, Name=f"Of {source}", Description="d", CopyImageTags=True)
    (copy,) = ec2.describe_images(ImageIds=[copy["ImageId"]], Owners=["self"])["Images"]
    assert (copy["Name"], copy["Description"], copy.get("Tags", []), copy["State"]) == (f"Of {source}", "d", tags, "available")
trefoil("image", "delete", RUN, "--tenant", "images", operator=True)

ssm.put_parameter(Name="/golden", Value=own, Type="String")
with refused("ParameterAlreadyExists"):
    ssm.put_parameter(Name="/golden", Value=own)
ssm.put_parameter(Name="/golden", Value=copy["ImageId"], Overwrite=True)
several = ssm.get_parameters(Names=[PATH, "/golden", "/none"])
assert ([it["Value"] for it in several["Parameters"]], several["InvalidParameters"]) == ([own, copy["ImageId"]], ["/none"])

spread = ec2.create_placement_group(GroupName="Far apart", Strategy="spread", SpreadLevel="host")["PlacementGroup"]
assert ec2.describe_placement_groups(GroupNames=["Far apart"])["PlacementGroups"] == [spread]
data = {
    "ImageId": "resolve:ssm:/golden",
    "InstanceType": TYPE,
    "Placement": {"GroupName": "Far apart"},
    "DisableApiStop": True,
    "InstanceInitiatedShutdownBehavior": "terminate",
    "MetadataOptions": {"InstanceMetadataTags": "enabled"},
    "CpuOptions": {"CoreCount": 1, "ThreadsPerCore": 1},
}
ec2.create_launch_template(LaunchTemplateName=RUN, LaunchTemplateData=data)
made = ec2.create_launch_template_version(LaunchTemplateName=RUN, LaunchTemplateData=data, ResolveAlias=True)["LaunchTemplateVersion"]
for resolves, shown in [(False, data), (True, made["LaunchTemplateData"])]:
    versions = ec2.describe_launch_template_versions(LaunchTemplateName=RUN, ResolveAlias=resolves)["LaunchTemplateVersions"]
    assert versions[0]["LaunchTemplateData"] == shown and shown["ImageId"].startswith("ami-") == resolves
one, two = (it["InstanceId"] for it in ec2.run_instances(LaunchTemplate={"LaunchTemplateName": RUN}, MinCount=2, MaxCount=2)["Instances"])
row, _ = reaches(one, "running"), reaches(two, "running")
assert row["ImageId"] == copy["ImageId"] and row["MetadataOptions"]["InstanceMetadataTags"] == "enabled"
assert trefoil("vm", "show", one)["anti_affinity_group"] == spread["GroupId"]
with refused("InvalidPlacementGroup.InUse"):
    ec2.delete_placement_group(GroupName="Far apart")
with refused("OperationNotPermitted", "disableApiStop"):
    ec2.stop_instances(InstanceIds=[two])
ec2.modify_instance_attribute(InstanceId=two, DisableApiStop={"Value": False})
ec2.stop_instances(InstanceIds=[two])
reaches(two, "stopped")
ec2.modify_instance_metadata_options(InstanceId=two, InstanceMetadataTags="disabled")
assert instance(two)["MetadataOptions"]["InstanceMetadataTags"] == "disabled"

# What is described can be sent back.
del row["MetadataOptions"]["State"], row["Placement"]["AvailabilityZoneId"]
options = [name for name in row if name.endswith("Options")] + ["Placement", "CapacityReservationSpecification", "EbsOptimized", "SubnetId"]
terminate(two, launch(**{name: row[name] for name in options}))
with refused("UnsupportedOperation", "CoreCount"):
    launch(CpuOptions={"CoreCount": 2})
(status,) = ec2.describe_volume_status(VolumeIds=[row["BlockDeviceMappings"][0]["Ebs"]["VolumeId"]])["VolumeStatuses"]
assert status["VolumeStatus"]["Status"] == "ok"
ec2.create_tags(Resources=[row["NetworkInterfaces"][0]["NetworkInterfaceId"]], Tags=TAGS)
(found,) = ec2.describe_instances(Filters=[{"Name": "network-interface.tag-key", "Values": ["of"]}])["Reservations"]
assert [it["InstanceId"] for it in found["Instances"]] == [one]

(group,) = elb.create_target_group(Name=RUN, Protocol="TCP", Port=80, VpcId=row["VpcId"], TargetType="ip")["TargetGroups"]
group, target = {"TargetGroupArn": group["TargetGroupArn"]}, {"Id": row["PrivateIpAddress"], "Port": 80}
elb.register_targets(**group, Targets=[target])
assert [it["Target"] for it in elb.describe_target_health(**group)["TargetHealthDescriptions"]] == [target]
with refused("InvalidTarget", "192.0.2.1"):
    elb.register_targets(**group, Targets=[{"Id": "192.0.2.1"}])
first, second = [it["SubnetId"] for it in ec2.describe_subnets()["Subnets"]][:2]
guards = [row["SecurityGroups"][0]["GroupId"]]
balancer = elb.create_load_balancer(Name=RUN, Type="network", Subnets=[first], SecurityGroups=guards)["LoadBalancers"][0]["LoadBalancerArn"]
zones = elb.set_subnets(LoadBalancerArn=balancer, Subnets=[second, first])["AvailabilityZones"]
assert [it["SubnetId"] for it in zones] == [first, second] and elb.describe_load_balancers()["LoadBalancers"][0]["SecurityGroups"] == guards
with refused("ValidationError", "directors"):
    elb.set_subnets(LoadBalancerArn=balancer, SubnetMappings=[{"SubnetId": second}])
elb.delete_load_balancer(LoadBalancerArn=balancer)
terminate(one)
ec2.delete_placement_group(GroupName="Far apart")
ssm.delete_parameter(Name="/golden")
with refused("SsmInvalidParameter"):
    launch(ImageId="resolve:ssm:/golden")
