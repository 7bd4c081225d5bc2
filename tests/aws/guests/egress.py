"""A guest without egress rules answers callers and opens nothing."""

from scene import EVERYWHERE, OUTSIDE, answer_at, begin, holds, listen, tcp

_, internet, ant, bee = begin()
allowed, other = listen(), listen()
ant.subnet.leads_to(GatewayId=internet)
public = ant.gets_address()
bee.has_rules(ingress=tcp(80, EVERYWHERE), egress=tcp(80, ant.group))
holds("all egress: it calls outside, also from port 8080", lambda: ant.seen_as(other, "-p 8080"), public)
holds("all egress: it calls a neighbour", lambda: ant.calls(bee), True)

ingress = tcp(80, EVERYWHERE) + tcp(8081, EVERYWHERE)
ant.has_rules(ingress=ingress)
holds("no egress: it does not call outside", lambda: ant.seen_as(allowed), None)
holds("no egress: nor from a port that an ingress rule names", lambda: ant.seen_as(allowed, "-p 8081"), None)
holds("no egress: nor a neighbour", lambda: ant.calls(bee), False)
holds("no egress: it answers from outside", lambda: answer_at(public), ant.ip)
holds("no egress: it answers a neighbour", lambda: bee.calls(ant), True)

ant.has_rules(ingress=ingress, egress=tcp(allowed.port, f"{OUTSIDE}/32"))
holds("one egress rule: it calls that port", lambda: ant.seen_as(allowed), public)
holds("one egress rule: and no other", lambda: ant.seen_as(other), None)
print("answers inside and outside; opens nothing, also not from a served port; one rule opens one port")
