"""What each kind of default route lets out and in, seen from outside."""

import time

from common import ec2, instance, trefoil, until
from scene import ANSWER, EVERYWHERE, OUTSIDE, Subnet, answer_at, begin, holds, listen, tcp

vpc, internet, ant, bee = begin()
server, edge = listen(), Subnet(vpc, "edge", "10.30.0.0/24")
ant.has_rules(ingress=tcp(80, EVERYWHERE), egress=[{"IpProtocol": "-1", "IpRanges": [{"CidrIp": EVERYWHERE}]}])
public = ant.gets_address()


def ant_has(when, way_out, way_in):
    holds(f"{when}: the way out", lambda: ant.seen_as(server), way_out)
    holds(f"{when}: the way in", lambda: answer_at(public), ant.ip if way_in else None)
    assert trefoil("network", "explain", OUTSIDE, "--to", public, "--port", "80")["reaches"] == way_in, when


def deleted_route_ends_connection(when):
    counter = listen()

    def lines_come():
        before = counter.lines
        time.sleep(ANSWER / 2)
        return counter.lines > before

    enough = f"/run/enough-{counter.port}"
    send = f"while [ ! -e {enough} ] && echo; do usleep 200000; done | nc {OUTSIDE} {counter.port}"
    ant.runs(f"sh -c '{send}' >/dev/null 2>&1 </dev/null &")
    holds(f"{when}: a connection is open", lines_come, True)
    ant.subnet.leads_to()
    holds(f"{when}: it ends with the route", lines_come, False)
    ant.runs(f": >{enough}")


def nat_gateway():
    address = ec2.allocate_address()
    made = ec2.create_nat_gateway(SubnetId=edge.id, AllocationId=address["AllocationId"])["NatGateway"]
    return made["NatGatewayId"], address["PublicIp"]


ant.subnet.leads_to(GatewayId=internet)
bee.subnet.leads_to(GatewayId=internet)
ant_has("internet gateway", public, True)
holds("internet gateway, no public address: no way out", lambda: bee.seen_as(server), None)
deleted_route_ends_connection("internet gateway")
ant_has("no route", None, False)
assert ant.runs("wget -qO- http://169.254.169.254/latest/meta-data/instance-id") == ant.id
assert bee.ip in ant.runs(f"nslookup -type=a {instance(bee.id)['PrivateDnsName']}")

edge.leads_to(GatewayId=internet)
(first, first_address), (second, second_address) = nat_gateway(), nat_gateway()
ant.subnet.leads_to(NatGatewayId=first)
bee.subnet.leads_to(NatGatewayId=second)
ant_has("NAT gateway", first_address, False)
holds("a second NAT gateway has another address", lambda: bee.seen_as(server), second_address)
holds("a NAT gateway's address leads to no guest", lambda: answer_at(first_address), None)
deleted_route_ends_connection("NAT gateway")

edge.leads_to()
holds("a NAT gateway whose subnet has no route: no way out", lambda: bee.seen_as(server), None)
edge.leads_to(GatewayId=internet)
holds("its route is back", lambda: bee.seen_as(server), second_address)
for gateway in first, second:
    ec2.delete_nat_gateway(NatGatewayId=gateway)
until("the route is a black hole", lambda: bee.subnet.route()["State"] == "blackhole")
holds("a black hole: no way out", lambda: bee.seen_as(server), None)
print(f"each row; {first_address} and {second_address} behind two NAT gateways; both connections ended with their routes")
