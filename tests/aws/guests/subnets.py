"""On two hosts, guests of two subnets talk if their groups allow it, and only then."""

from common import ec2
from scene import EVERYWHERE, begin, holds, tcp

vpc, _, ant, bee = begin()


def talk(when, ant_to_bee, bee_to_ant):
    holds(f"{when}: ant calls bee", lambda: ant.calls(bee), ant_to_bee)
    holds(f"{when}: bee calls ant", lambda: bee.calls(ant), bee_to_ant)


bee.has_rules(ingress=tcp(80, ant.group), egress=tcp(80, EVERYWHERE))
talk("a rule names ant's group", True, False)
ant.has_rules(ingress=tcp(80, bee.subnet.cidr), egress=tcp(80, EVERYWHERE))
bee.has_rules(ingress=tcp(80, "10.30.9.0/24") + tcp(81, ant.group), egress=tcp(80, EVERYWHERE))
talk("a rule names bee's subnet, others another subnet and another port", False, True)

(acl,) = ec2.describe_network_acls(Filters=[{"Name": "vpc-id", "Values": [vpc]}])["NetworkAcls"]
entry = {"NetworkAclId": acl["NetworkAclId"], "RuleNumber": 100, "Egress": False}
ec2.delete_network_acl_entry(**entry)
try:
    holds("the ACL lets nothing in", lambda: bee.calls(ant), False)
finally:
    ec2.create_network_acl_entry(**entry, Protocol="-1", RuleAction="allow", CidrBlock=EVERYWHERE)
holds("the ACL lets all in again", lambda: bee.calls(ant), True)
print("by group and by range, one way each; not by another port or range, nor through a closed ACL; `network explain` agrees")
