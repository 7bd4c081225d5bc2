"""Tags: on rows and on parts, from both sides, with their limits and filters."""

from common import RUN, command, ec2, instance, launch, reaches, refused, terminate, trefoil

ODD = '<&>" é 漢 a=b,c'


def tags(**pairs):
    return [{"Key": key, "Value": value} for key, value in pairs.items()]


def found(*filters, **more):
    filters = [{"Name": name, "Values": values} for name, *values in filters]
    return ec2.describe_tags(Filters=filters, **more)


def of(resource):
    return {tag["Key"]: tag["Value"] for tag in found(("resource-id", resource))["Tags"]}


specified = [{"ResourceType": kind, "Tags": tags(kind=kind)} for kind in ["instance", "volume", "network-interface"]]
vm = launch(TagSpecifications=specified)
shown = reaches(vm, "running")
root, card = shown["BlockDeviceMappings"][0]["Ebs"]["VolumeId"], shown["NetworkInterfaces"][0]["NetworkInterfaceId"]
vpc = shown["VpcId"]
group = ec2.create_security_group(GroupName=RUN, Description="tags", VpcId=vpc)["GroupId"]
rule = ec2.describe_security_group_rules(Filters=[{"Name": "group-id", "Values": [group]}])["SecurityGroupRules"][0]
rule = rule["SecurityGroupRuleId"]
acl = ec2.describe_network_acls(Filters=[{"Name": "vpc-id", "Values": [vpc]}])["NetworkAcls"][0]["NetworkAclId"]
assert [of(it) for it in [vm, root, card]] == [{"kind": kind} for kind in ["instance", "volume", "network-interface"]]

# Each kind of id leads to its own tags, and back.
kinds = {
    vm: "instance",
    root: "volume",
    card: "network-interface",
    vpc: "vpc",
    shown["SubnetId"]: "subnet",
    group: "security-group",
    rule: "security-group-rule",
    acl: "network-acl",
}
ec2.create_tags(Resources=list(kinds), Tags=tags(run=RUN))
assert {tag["ResourceId"]: tag["ResourceType"] for tag in found(("tag:run", RUN))["Tags"]} == kinds
assert [tag["ResourceId"] for tag in found(("resource-type", "volume"), ("key", "r?n"), ("value", "run-*"))["Tags"]] == [root]
pages = ec2.get_paginator("describe_tags").paginate(Filters=[{"Name": "key", "Values": ["run"]}], PaginationConfig={"PageSize": 5})
assert [len(page["Tags"]) for page in pages] == [5, 3]
first = found(("key", "run"), MaxResults=5)
assert len(found(("key", "run"), NextToken=first["NextToken"])["Tags"]) == 3
# A page may end among the tags of one row.
own = [{"Name": "resource-id", "Values": list(kinds)}]
pages = ec2.get_paginator("describe_tags").paginate(Filters=own, PaginationConfig={"PageSize": 1})
assert [tag for page in pages for tag in page["Tags"]] == found(("resource-id", *kinds))["Tags"]

# A value is replaced, may be empty, and comes back as it was sent.
ec2.create_tags(Resources=[vm], Tags=[*tags(kind=ODD, empty=""), {"Key": ODD}])
assert of(vm) == {"kind": ODD, "empty": "", ODD: "", "run": RUN}
assert {tag["Key"]: tag["Value"] for tag in instance(vm)["Tags"]} == of(vm)
assert {tag["Key"] for tag in found(("resource-id", vm), ("value", ""))["Tags"]} == {"empty", ODD}

# A tag that is named with a value goes only if it has that value, also if that is empty.
ec2.delete_tags(Resources=[vm], Tags=[*tags(kind="", empty=""), {"Key": ODD}, {"Key": "absent"}])
assert of(vm) == {"kind": ODD, "run": RUN}

# A refusal changes nothing, also of the resources that were fine.
with refused("InvalidInstanceID.NotFound"):
    ec2.create_tags(Resources=[vpc, vm[:-6] + "999999"], Tags=tags(lost="1"))
for missing, code in [
    (root[:-6] + "999999", "InvalidVolume.NotFound"),
    (card[:-1] + "9", "InvalidNetworkInterfaceID.NotFound"),
    (rule[:-2] + "99", "InvalidSecurityGroupRuleId.NotFound"),
    ("vpn-0123abcd", "InvalidID"),
]:
    with refused(code):
        ec2.create_tags(Resources=[vpc, missing], Tags=tags(lost="1"))
for key, value in [("aws:own", ""), ("trefoil:type", ""), ("", "x"), ("k" * 129, ""), ("k", "v" * 257), ("k", "a\x1bb")]:
    with refused("InvalidParameterValue"):
        ec2.create_tags(Resources=[vpc], Tags=[{"Key": key, "Value": value}])
with refused("TagLimitExceeded"):
    ec2.create_tags(Resources=[vpc, vm], Tags=tags(**{f"k{number}": "" for number in range(49)}))
with refused("DryRunOperation"):
    ec2.create_tags(Resources=[vpc], Tags=tags(lost="1"), DryRun=True)
with refused("InvalidParameterValue", "ResourceType"):
    ec2.create_security_group(GroupName="other", Description="x", TagSpecifications=specified)
with refused("InvalidParameterValue", "colour"):
    found(("colour", "red"))
assert of(vpc) == {"run": RUN}

# The command line sees and changes the same labels.
trefoil("label", "set", f"vm:{vm}", "env=test", "Name=web one")
assert of(vm)["env"] == "test"
for label, count in [("env", 1), ("env=test", 1), ("env=live", 0), ("absent", 0)]:
    assert len(trefoil("vm", "list", "--label", label)["vms"]) == count, label
assert "web one" in command("vm", "list").stdout
assert [thing["name"] for thing in trefoil("label", "list", "--label", f"kind={ODD}")["things"]] == [vm]
assert trefoil("security-group", "list", "--label", "run")["security_groups"][0]["labels"]["title"] == RUN
trefoil("label", "remove", f"security-group:{RUN}", "run")
assert of(group) == {} and of(rule) == {"run": RUN}
made = trefoil("security-group", "create", "native", "--label", "made=here")
assert [tag["ResourceType"] for tag in found(("tag:made", "here"))["Tags"]] == ["security-group"]
assert command("label", "set", made["id"], "--title", "x" * 256).returncode == 2
assert command("label", "set", "vm:absent", "a=b").returncode == 3
trefoil("security-group", "delete", "native")

# Without tags, all go. Tags end with their resource.
ec2.delete_tags(Resources=[vpc, shown["SubnetId"], acl, card])
assert of(card) == {} and of(root) == {"kind": "volume", "run": RUN}
terminate(vm)
ec2.delete_security_group(GroupId=group)
assert found(("key", "run", "made", "kind"))["Tags"] == []
