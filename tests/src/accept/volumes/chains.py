#!/usr/bin/env python3
"""Takes three guests through all that may break a chain of backups, and compares each backup with what its guest reads.

The cloud is that of `StorageCloud`, named by $TREFOIL_DIR and $TREFOIL_CONFIG, with the image `guest`. Its hosts find their tools behind
the gate of kills.rs, whose folder is $GATE. Lines that begin with `==` tell the story, and the last says what was seen.
"""

import hashlib
import itertools
import json
import os
import random
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

MIB = 1 << 20
SECTORS = MIB // 512
DISK_MIB = 16
ROOT_OFFSET = 64 * MIB
TIMEOUT_SECONDS = 180
HOSTS = ["h1", "h2", "h3"]
GUEST_SCRIPT = Path(__file__).with_name("chains-guest.sh").read_text()
# The calls of tools after which the agent is killed.
STEP = re.compile(r"snap create|snap rm|snap rename| diff |qemu-io|qemu-img (create|rebase|convert)")

failures, ratios, kills = [], [], []
# The checksum of each disk in each backup, as its guest has read it.
checked = {}


def tell(text):
    print("".join(f"== {line}\n" for line in text.splitlines()), end="", flush=True)


def run(*words, env=None):
    done = subprocess.run(words, capture_output=True, text=True, stdin=subprocess.DEVNULL, timeout=2 * TIMEOUT_SECONDS, env=env)
    assert done.returncode == 0, f"{' '.join(words)[:200]}: {done.stdout[-300:]}{done.stderr[-600:]}"
    return done.stdout


def trefoil(*words):
    return run(os.environ["TREFOIL_BIN"], *words)


def ask(line):
    return json.loads(trefoil(*line.split(), "--output", "json"))


def do(line):
    return ask(f"{line} --wait --wait-timeout {TIMEOUT_SECONDS}s")


def until(attempt):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            return attempt()
        except AssertionError:
            if time.monotonic() > deadline:
                raise
            time.sleep(1)


def side_by_side(*works):
    with ThreadPoolExecutor(len(works)) as pool:
        return [future.result() for future in [pool.submit(work) for work in works]]


def md5(data):
    return hashlib.md5(data).hexdigest()


def exported(backup, disk):
    """Returns a disk's bytes as qemu-img reads them. A volume's own backup has only the disk ''."""
    with tempfile.TemporaryDirectory() as folder:
        trefoil("backup", "export", backup, f"{folder}/disk.qcow2", "--disk", disk or "root")
        run("qemu-img", "convert", "-f", "qcow2", f"{folder}/disk.qcow2", f"{folder}/raw")
        with open(f"{folder}/raw", "rb") as raw:
            raw.seek(ROOT_OFFSET if disk == "root" else 0)
            return raw.read(DISK_MIB * MIB if disk == "root" else -1)


def check(backup, sums, is_increment):
    """`is_increment` is None if the backup may be of either kind."""
    wrong = [disk for disk, wanted in sums.items() if md5(exported(backup["id"], disk)) != wanted]
    assert not wrong, f"WRONG BYTES in {backup['name']}, parent '{backup['parent']}': {wrong}"
    checked[backup["id"]] = sums
    assert is_increment in (None, backup["parent"] != ""), f"{backup['name']} has the parent '{backup['parent']}'"
    return backup


class Machine:
    def __init__(self, name, pool, pool_of_logs):
        self.name, self.pool, self.pool_of_logs = name, pool, pool_of_logs
        self.db, self.logs = f"{name}-db", f"{name}-logs"
        self.is_in_ceph = pool_of_logs != "local"
        self.disks = ["root", self.db, self.logs] + ["files"] * (pool == "local")
        self.dice = random.Random(name)

    def inside(self, *lines):
        url, script = f"http://{self.ip}/cgi-bin/sh", "\n".join([GUEST_SCRIPT, *lines])
        said = trefoil("lab", "tenant-exec", self.host, self.network, "curl", "-sSf", "-m", "60", url, "--data-binary", script)
        assert said.endswith("rc=0\n"), f"{self.name}: {said}"
        return said.removesuffix("rc=0\n")

    def await_guest(self):
        def answers():
            vm = ask(f"vm show {self.name}")
            assert vm["status"] == "running" and not vm["migration"], vm
            self.id, self.host, self.ip = vm["id"], vm["node"], vm["nics"][0]["ip"]
            self.inside()

        until(answers)

    def sums(self, *disks):
        disks = disks or self.disks
        return dict(zip(disks, self.inside(f"sums {' '.join(disks)}").split()[::2], strict=True))

    def scribble(self, *disks):
        """Writes, zeroes and discards: single sectors, parts of Ceph's objects up to their ends, and whole objects."""
        lines = []
        for disk in disks or self.disks:
            # blkdiscard cannot open a disk that is mounted.
            for kind in self.dice.sample(["random", "random", "zeros"] + ["zeros" if disk == "root" else "discard"] * 2, 5):
                count = self.dice.choice([1, 9, 200, SECTORS] + [3 * SECTORS, 4 * SECTORS] * (kind == "discard"))
                end = self.dice.choice([self.dice.randrange(count, DISK_MIB * SECTORS), self.dice.randint(1, 4) * 4 * SECTORS])
                lines.append(f"change {disk} {kind} {end - count} {count}")
        self.inside(*lines)

    def back_up(self, is_increment, sums=None):
        sums = sums or self.sums()
        return check(do(f"backup create {self.name}")["copy"], sums, is_increment)

    def back_up_volume(self, volume, is_increment, wanted=None):
        wanted = wanted or self.sums(volume)[volume]
        return check(do(f"volume backup {volume}")["copy"], {"": wanted}, is_increment)

    def go_on(self, is_increment):
        self.scribble()
        return self.back_up(is_increment)

    def create(self):
        self.network = ask("network show blue")["id"]
        do(f"volume create {self.db} --from-image noise --storage-pool {self.pool}")
        do(f"volume create {self.logs} {DISK_MIB}M --storage-pool {self.pool_of_logs}")
        options = f"--storage-pool {self.pool} --volume {self.db},{self.logs} --network blue --recovery restart-in-place"
        do(f"vm create {self.name} --image guest --flavor it {options}" + f" --data-disk files={DISK_MIB}M" * ("files" in self.disks))
        self.await_guest()

    def first_backups(self):
        self.inside(f"change {self.logs} random 0 {DISK_MIB * SECTORS}", "sync")
        self.early = self.sums(self.logs)[self.logs]
        do(f"volume snapshot create {self.logs} {self.name}-early")
        self.all_at_once(False)

    def all_at_once(self, is_increment):
        sums = self.sums()
        return side_by_side(
            lambda: self.back_up(is_increment, sums),
            lambda: self.back_up_volume(self.db, is_increment, sums[self.db]),
            lambda: self.back_up_volume(self.logs, is_increment, sums[self.logs]),
        )

    def size_of_an_increment(self):
        self.inside(*(f"change {disk} random {at * 3 * SECTORS} {SECTORS}" for disk in (self.db, self.logs) for at in range(4)))
        ratios.extend(backup["size_bytes"] / (mib * MIB) for backup, mib in zip(self.all_at_once(True), (8, 4, 4), strict=True))

    def zeros_and_discards(self):
        for _ in range(2):
            self.scribble()
            self.all_at_once(True)

    def writes_during_a_backup(self):
        self.inside(f"count {' '.join(self.disks)}")
        try:
            backup = do(f"backup create {self.name}")["copy"]
        finally:
            self.inside("end_count")
        numbers = [int(exported(backup["id"], disk)[:512].strip(b"\0")) for disk in self.disks]
        assert numbers == sorted(numbers, reverse=True) and numbers[0] <= numbers[-1] + 1, f"not of one moment: {numbers}"
        self.back_up(True)

    def detached(self):
        self.scribble()
        wanted = self.sums(self.logs)[self.logs]
        do(f"volume detach {self.logs}")
        try:
            self.back_up_volume(self.logs, True, wanted)
        finally:
            do(f"volume attach {self.logs} {self.name}")
        self.go_on(True)

    def migrated(self):
        self.scribble()
        to = self.next_host if self.next_host != self.host else HOSTS[HOSTS.index(self.host) - 1]
        until(lambda: do(f"vm migrate {self.name} --to {to}"))
        self.await_guest()
        self.go_on(self.is_in_ceph)
        self.back_up_volume(self.logs, self.is_in_ceph or None)

    def interrupted_backup(self):
        # The agent is killed about five times during it.
        self.interrupted = ask(f"backup create {self.name} --wait --wait-timeout {2 * TIMEOUT_SECONDS - 10}s")["copy"]

    def after_the_kills(self):
        self.await_guest()
        check(self.interrupted, self.sums(), None)
        self.go_on(True)

    def grown(self):
        do(f"volume grow {self.logs} {DISK_MIB + 4}M")
        until(lambda: self.inside(f"change {self.logs} random {(DISK_MIB + 3) * SECTORS} {SECTORS}"))
        self.back_up(False)
        self.back_up_volume(self.logs, False)

    def grown_during_a_backup(self):
        self.scribble()
        side_by_side(lambda: do(f"backup create {self.name}"), lambda: do(f"volume grow {self.logs} {DISK_MIB + 8}M"))
        until(lambda: self.inside(f"change {self.logs} random {(DISK_MIB + 7) * SECTORS} {SECTORS}"))
        self.back_up(None)

    def reverted(self):
        self.late = self.sums(self.logs)[self.logs]
        do(f"volume snapshot create {self.logs} {self.name}-late")
        do(f"volume detach {self.logs}")
        try:
            do(f"volume revert {self.logs} {self.name}-early")
        finally:
            do(f"volume attach {self.logs} {self.name}")
        data = exported(self.back_up(False)["id"], self.logs)
        assert (md5(data[: DISK_MIB * MIB]), data[DISK_MIB * MIB :]) == (self.early, bytes(8 * MIB)), "WRONG BYTES after a revert"

    def stopped_and_started(self):
        self.scribble()
        do(f"vm stop {self.name}")
        do(f"vm start {self.name}")
        self.await_guest()
        self.go_on(True)

    def stopped_and_reverted(self):
        self.scribble()
        sums = self.sums()
        do(f"vm stop {self.name}")
        try:
            self.back_up(self.is_in_ceph, sums)
            do(f"volume revert {self.logs} {self.name}-late")
        finally:
            do(f"vm start {self.name}")
            self.await_guest()
        assert self.sums() == sums | {self.logs: self.late}, "WRONG BYTES after a second revert"
        self.back_up(False)

    def qemu_killed(self):
        self.scribble()
        for process in Path("/proc").glob("[0-9]*"):
            try:
                line = (process / "cmdline").read_text()
            except OSError:
                continue
            if f"{os.environ['TREFOIL_DIR']}/" in line and re.search(f"\0guest=[^\0]*-{self.id},", line):
                os.kill(int(process.name), signal.SIGKILL)
                break
        else:
            raise AssertionError("it has no QEMU")
        self.await_guest()
        self.go_on(self.is_in_ceph)

    def restored_in_place(self):
        backup = self.go_on(True)
        self.scribble()
        do(f"vm stop {self.name} --grace 0")
        try:
            do(f"backup restore {backup['id']} --in-place --discard-changes")
        finally:
            do(f"vm start {self.name}")
            self.await_guest()
        assert self.sums() == checked[backup["id"]], "WRONG BYTES after a restore"
        self.go_on(False)

    def new_volume_from_an_increment(self):
        self.back_up_volume(self.db, None)
        self.scribble(self.db)
        backup, copy = self.back_up_volume(self.db, True), f"{self.name}-copy"
        do(f"volume create {copy} --from-image {backup['id']} --storage-pool {'local' if self.is_in_ceph else 'fast'}")
        do(f"volume attach {copy} {self.name}")
        try:
            assert self.sums(copy)[copy] == checked[backup["id"]][""], "WRONG BYTES in a new volume"
            self.back_up(False, self.sums(*self.disks, copy))
        finally:
            do(f"volume detach {copy}")
        self.back_up(False)

    def lent_to(self, other):
        do(f"volume detach {self.logs}")
        try:
            do(f"volume attach {self.logs} {other.name}")
            other.scribble(self.logs)
            do(f"volume detach {self.logs}")
        finally:
            do(f"volume attach {self.logs} {self.name}")
        self.back_up(self.is_in_ceph or None)

    def attempt(self, step, *arguments):
        began = time.monotonic()
        try:
            step(self, *arguments)
            tell(f"{self.name}: {step.__name__}, {time.monotonic() - began:.0f} s")
        except Exception:
            failures.append(f"{self.name}: {step.__name__}")
            tell(f"{failures[-1]} FAILED\n{traceback.format_exc(limit=-3)}")


def kill_agents(machines):
    """Kills a host's agent after each kind of step of a backup, which then gets one step further."""
    gate, hit, backups = Path(os.environ["GATE"]), set(), ThreadPoolExecutor(len(machines))
    each(machines, Machine.scribble)
    (gate / "closed").touch()
    try:
        ended = [backups.submit(machine.attempt, Machine.interrupted_backup) for machine in machines]
        while not all(future.done() for future in ended):
            for waiting in gate.glob("at-*"):
                host, _, call = waiting.read_text().partition(" ")
                step = STEP.search(call)
                if step and (host, step[0]) not in hit:
                    hit.add((host, step[0]))
                    kills.append(f"{host} {step[0].strip()}")
                    trefoil("lab", "kill", host)
                    run(os.environ["TREFOIL_BIN"], "lab", "start", host, env=os.environ | {"PATH": f"{gate.parent}:{os.environ['PATH']}"})
                waiting.unlink()
            time.sleep(0.05)
    finally:
        (gate / "closed").unlink()
        for waiting in gate.glob("at-*"):
            waiting.unlink()


def prepare():
    ask("setting set backup-full-every 32")
    with tempfile.NamedTemporaryFile() as noise:
        noise.write(os.urandom(DISK_MIB * MIB))
        noise.flush()
        ask(f"image import {noise.name} --name noise --format raw")
    return [Machine("ceph", "fast", "fast"), Machine("mixed", "fast", "local"), Machine("local", "local", "local")]


def each(machines, *steps):
    threads = [threading.Thread(target=lambda it=it: [it.attempt(step) for step in steps], daemon=True) for it in machines]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


def verdict():
    increments = f"an increment is {min(ratios):.2f} to {max(ratios):.2f} times the change" if ratios else "no figure"
    tell(f"{len(checked)} backups have their guests' bytes, also after {len(kills)} kills; {increments}; failed: {failures or 'none'}")
    return int(bool(failures) or not kills or max(ratios) > 1.5)


def story(machines):
    m, (ceph, mixed, local) = Machine, machines
    each(machines, m.create, m.first_backups, m.size_of_an_increment, m.zeros_and_discards, m.writes_during_a_backup, m.detached)
    # Each gets a host of its own, whose kills hit only its backup.
    orders = itertools.permutations(HOSTS)
    hosts = max(orders, key=lambda hosts: sum(it.host != host for it, host in zip(machines, hosts, strict=True)))
    ceph.next_host, mixed.next_host, local.next_host = hosts
    each(machines, m.migrated)
    kill_agents(machines)
    each(machines, m.after_the_kills, m.grown, m.grown_during_a_backup, m.reverted, m.stopped_and_started, m.stopped_and_reverted)
    each(machines, m.qemu_killed, m.restored_in_place, m.new_volume_from_an_increment)
    side_by_side(lambda: ceph.attempt(m.lent_to, mixed), lambda: local.attempt(m.lent_to, mixed))


if __name__ == "__main__":
    story(prepare())
    sys.exit(verdict())
