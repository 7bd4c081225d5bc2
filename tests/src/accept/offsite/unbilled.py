"""Checks the bill on the input. Prints the milliseconds between a machine's lines, which nobody pays for."""

import json
import sys
from itertools import pairwise

PRICE_NANO = 3_600_000_000

bill = json.load(sys.stdin)
own = [it for it in bill["lines"] if it["name"] == sys.argv[1] and it["status"] in ("running", "suspended")]
lines = sorted(own, key=lambda it: it["from_millis"])
# A migrated guest is suspended until its new host resumes it.
assert all(it["status"] == "running" or it["to_millis"] - it["from_millis"] < 10_000 for it in lines), lines
assert lines[-1]["open"], "the machine is not being billed"
for line in lines:
    weight_nano = line.get("weight_nano", line["weight_milli"] * 10**6)
    assert 0 < int(line["exact"]) == PRICE_NANO * weight_nano // 10**6 * (line["to_millis"] - line["from_millis"]), line
assert abs(sum(int(it["exact"]) for it in bill["lines"]) // 3_600_000_000 - bill["total_nano"]) <= 1, "the total is not the sum"
gaps = [later["from_millis"] - earlier["to_millis"] for earlier, later in pairwise(lines)]
assert min(gaps, default=0) >= 0, "some time is billed twice"
print(sum(gaps))
