"""Measures outages from outside a cloud, until SIGTERM: outage.py VM-ID SWITCH

Prints in milliseconds the longest time without an acknowledged write, and without a QEMU process that runs that VM.
"""

import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from itertools import pairwise
from pathlib import Path

stop = threading.Event()


def writes() -> bool:
    command = [os.environ["TREFOIL_BIN"], "parameter", "set", "probe", "1", "--timeout", "1s"]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def guest_runs() -> bool:
    for process in Path("/proc").glob("[0-9]*"):
        try:
            words = (process / "cmdline").read_bytes()
            # Other clouds on this machine have VMs of the same id.
            if b"qemu-system" in words and f"-{sys.argv[1]},".encode() in words and is_of_this_cloud(process):
                return any(has_run_guest_code(thread) for thread in (process / "task").iterdir())
        except OSError:
            continue
    return False


def has_run_guest_code(thread: Path) -> bool:
    """QEMU starts paused, and stays so until the quorum knows its Ceph clients. Its vCPU threads use no time until then."""
    name, _, fields = (thread / "stat").read_text().rpartition(")")
    user_ticks = int(fields.split()[11])
    return "CPU" in name and user_ticks > 2


def is_of_this_cloud(process: Path) -> bool:
    group = (process / "cgroup").read_text()
    return f"/{sys.argv[2]}-" in group or "/tfm" not in group


def watch(works: Callable[[], bool], times: list[float]) -> None:
    while not stop.wait(0.2):
        if works():
            times.append(time.monotonic())
    times.append(time.monotonic())


signal.signal(signal.SIGTERM, lambda *_: stop.set())
series: list[list[float]] = [[time.monotonic()], [time.monotonic()]]
threads = [threading.Thread(target=watch, args=pair) for pair in zip([writes, guest_runs], series, strict=True)]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
print(*(round(1000 * max(b - a for a, b in pairwise(times))) for times in series))
