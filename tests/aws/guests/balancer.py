"""Two listeners reach two target groups, a server without a rule gets nothing, and a terminated member is replaced."""

import time

from common import RUN, TYPE, ec2, image, instance, until
from holdings import elb, scaling
from scene import BOOT, EVERYWHERE, Subnet, answer_at, begin, holds, tcp

vpc, internet, ant, bee = begin()
edge = Subnet(vpc, "edge", "10.30.0.0/24")
edge.leads_to(GatewayId=internet)
front, back = (ec2.create_security_group(GroupName=f"{RUN}-{n}", Description=n, VpcId=vpc)["GroupId"] for n in ("front", "back"))
ec2.authorize_security_group_ingress(GroupId=front, IpPermissions=tcp(80, EVERYWHERE) + tcp(81, EVERYWHERE))
ec2.authorize_security_group_ingress(GroupId=back, IpPermissions=tcp(80, front))
ant.has_rules(ingress=tcp(80, front))
(balancer,) = elb.create_load_balancer(Name=RUN, Type="network", Subnets=[edge.id], SecurityGroups=[front])["LoadBalancers"]
address = balancer["DNSName"]


def listener(port):
    check = {"HealthCheckIntervalSeconds": 5, "HealthCheckTimeoutSeconds": 4, "HealthyThresholdCount": 2}
    (group,) = elb.create_target_group(Name=f"{RUN}-{port}", Protocol="TCP", Port=80, VpcId=vpc, **check)["TargetGroups"]
    arn = group["TargetGroupArn"]
    elb.modify_target_group_attributes(TargetGroupArn=arn, Attributes=[{"Key": "deregistration_delay.timeout_seconds", "Value": "2"}])
    forward = [{"Type": "forward", "TargetGroupArn": arn}]
    elb.create_listener(LoadBalancerArn=balancer["LoadBalancerArn"], Protocol="TCP", Port=port, DefaultActions=forward)
    return arn


def member(other_than=None):
    rows = scaling.describe_auto_scaling_groups(AutoScalingGroupNames=[RUN])["AutoScalingGroups"][0]["Instances"]
    return next((row["InstanceId"] for row in rows if row["InstanceId"] != other_than), None)


def health(group):
    rows = elb.describe_target_health(TargetGroupArn=group)["TargetHealthDescriptions"]
    return {row["Target"]["Id"]: row["TargetHealth"]["State"] for row in rows}


fixed, scaled, unlisted = listener(80), listener(81), listener(82)
elb.register_targets(TargetGroupArn=fixed, Targets=[{"Id": ant.id}, {"Id": bee.id}])
elb.register_targets(TargetGroupArn=unlisted, Targets=[{"Id": ant.id}])
data = {"ImageId": image(), "InstanceType": TYPE, "SecurityGroupIds": [back]}
ec2.create_launch_template(LaunchTemplateName=RUN, LaunchTemplateData=data)
scaling.create_auto_scaling_group(
    AutoScalingGroupName=RUN,
    LaunchTemplate={"LaunchTemplateName": RUN},
    MinSize=1,
    MaxSize=1,
    VPCZoneIdentifier=bee.subnet.id,
    TargetGroupARNs=[scaled],
)
first = until("the group has a member", member)

holds("the first listener reaches its group", lambda: answer_at(address, 80), ant.ip, BOOT)
holds("the second reaches the other", lambda: answer_at(address, 81), instance(first)["PrivateIpAddress"], BOOT)
holds("the balancer's group keeps callers from the third", lambda: answer_at(address, 82), None)
holds("a server without a rule is unhealthy", lambda: health(fixed), {ant.id: "healthy", bee.id: "unhealthy"}, 180)
assert {answer_at(address) for _ in range(20)} == {ant.ip}
bee.has_rules(ingress=tcp(80, front))
holds("with a rule it serves", lambda: answer_at(address), bee.ip, 180)

began = time.monotonic()
ec2.terminate_instances(InstanceIds=[first])
second = until("the member is replaced", lambda: member(other_than=first), BOOT)
holds("the new member is healthy", lambda: health(scaled), {second: "healthy"}, BOOT)
holds("it serves", lambda: answer_at(address, 81), instance(second)["PrivateIpAddress"])
seconds = time.monotonic() - began

scaling.delete_auto_scaling_group(AutoScalingGroupName=RUN, ForceDelete=True)
elb.delete_load_balancer(LoadBalancerArn=balancer["LoadBalancerArn"])
print(f"two groups reached; 0 of 20 calls went to the server without a rule; a new member served after {seconds:.0f} s")
