"""A group behind a load balancer is refreshed under load, and then with an image that does not boot."""

import threading
import time

from common import RUN, TYPE, command, ec2, image, import_as_vendors, trefoil, until
from holdings import elb, scaling
from scene import BOOT, EVERYWHERE, Subnet, answer_at, tcp, the_vpc

vpc, internet = the_vpc()
edge = Subnet(vpc, "edge", "10.30.0.0/24")
edge.leads_to(GatewayId=internet)
web = ec2.create_security_group(GroupName=RUN, Description="web", VpcId=vpc)["GroupId"]
ec2.authorize_security_group_ingress(GroupId=web, IpPermissions=tcp(80, EVERYWHERE))
(balancer,) = elb.create_load_balancer(Name=RUN, Type="network", Subnets=[edge.id])["LoadBalancers"]
check = {"HealthCheckIntervalSeconds": 5, "HealthCheckTimeoutSeconds": 4}
group = elb.create_target_group(Name=RUN, Protocol="TCP", Port=80, VpcId=vpc, **check)["TargetGroups"][0]["TargetGroupArn"]
elb.modify_target_group_attributes(TargetGroupArn=group, Attributes=[{"Key": "deregistration_delay.timeout_seconds", "Value": "10"}])
forward = [{"Type": "forward", "TargetGroupArn": group}]
elb.create_listener(LoadBalancerArn=balancer["LoadBalancerArn"], Protocol="TCP", Port=80, DefaultActions=forward)
ec2.create_launch_template(LaunchTemplateName=RUN, LaunchTemplateData={"ImageId": image(), "InstanceType": TYPE, "SecurityGroupIds": [web]})
place = {"VPCZoneIdentifier": edge.id, "TargetGroupARNs": [group]}
scaling.create_auto_scaling_group(AutoScalingGroupName=RUN, LaunchTemplate={"LaunchTemplateName": RUN}, MinSize=2, MaxSize=2, **place)
answers = []


def healthy():
    rows = elb.describe_target_health(TargetGroupArn=group)["TargetHealthDescriptions"]
    return [row["TargetHealth"]["State"] for row in rows] == ["healthy"] * 2 and {row["Target"]["Id"] for row in rows}


def call():
    while True:
        answers.append(answer_at(balancer["DNSName"]))
        time.sleep(0.1)


old = until("two serve", healthy, BOOT)
until("the balancer answers", lambda: answer_at(balancer["DNSName"]))
threading.Thread(target=call, daemon=True).start()
began = time.monotonic()
trefoil("scaling-group", "refresh", RUN, "--wait")
seconds, new = time.monotonic() - began, until("two serve", healthy, BOOT)
assert not old & new

blank = import_as_vendors("debian-13", RUN)
ec2.create_launch_template_version(LaunchTemplateName=RUN, SourceVersion="1", LaunchTemplateData={"ImageId": blank})
broken = command("scaling-group", "refresh", RUN, "--template-version", "2", "--limit", "40s", "--wait")
assert broken.returncode == 1 and "did not pass the checks" in broken.stderr, broken.stderr
assert until("two serve", healthy, BOOT) == new
seen = f"refreshed in {seconds:.0f} s; a broken image ends the next one; {answers.count(None)} of {len(answers)} requests failed"
assert None not in answers, seen
scaling.delete_auto_scaling_group(AutoScalingGroupName=RUN, ForceDelete=True)
elb.delete_load_balancer(LoadBalancerArn=balancer["LoadBalancerArn"])
print(seen)
