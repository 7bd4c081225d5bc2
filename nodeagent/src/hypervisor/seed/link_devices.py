#!/usr/bin/env python3
"""Links /dev/sdf and /dev/xvdf to the volume that was attached under that name. Runs at each boot, and for each new disk."""

import re
import subprocess
import sys
from pathlib import Path
from urllib.request import ProxyHandler, Request, build_opener

SELF, RULES = Path("/run/trefoil-link-devices"), Path("/run/udev/rules.d")


def ask(path: str, method: str, headers: dict[str, str]) -> str:
    request = Request("http://169.254.169.254/latest/" + path, method=method, headers=headers)
    with build_opener(ProxyHandler({})).open(request, timeout=10) as answer:
        return str(answer.read().decode())


def links() -> str:
    token = {"X-aws-ec2-metadata-token": ask("api/token", "PUT", {"X-aws-ec2-metadata-token-ttl-seconds": "300"})}
    folder, rules = "meta-data/block-device-serials/", ""
    for serial in ask(folder, "GET", token).split():
        name = re.fullmatch(r"(?:sd|xvd)([a-z]+)", ask(folder + serial, "GET", token))
        if name:
            rules += f'KERNEL=="vd*", ATTRS{{serial}}=="{serial}", SYMLINK+="sd{name[1]}%n xvd{name[1]}%n"\n'
    return rules


if Path(sys.argv[0]) != SELF:
    SELF.write_text(Path(sys.argv[0]).read_text())
    RULES.mkdir(parents=True, exist_ok=True)
    # The programs of udev itself cannot use the network.
    again = f"/usr/bin/systemd-run --no-block --collect /usr/bin/flock {SELF} {sys.executable} {SELF}"
    (RULES / "61-trefoil-new-disks.rules").write_text(f'ACTION=="add", KERNEL=="vd*[a-z]", RUN+="{again}"\n')
try:
    (RULES / "61-trefoil-links.rules").write_text(links())
    for words in "control --reload", "trigger --sysname-match=vd*", "settle":
        subprocess.run(["udevadm", *words.split()], check=False)
except OSError as error:
    # It has no volume or no udev, or its metadata service is off. None of these may fail the boot.
    print("no device name is linked:", error)
