#!/bin/bash
# QEMU 7.2 (Debian 12) without KVM: a live migration that needs a second pass over the memory says "completed", and the destination
# lacks the guest's last writes. In one pass, which a long downtime limit brings about, both memories are equal. Upstream mended it
# for 9.0 ("physmem: Fix migration dirty bitmap coherency with TCG memory access").
set -euo pipefail
work=$(mktemp -d); trap 'rm -rf "$work"' EXIT
cd "$work"
command -v qemu-system-x86_64 >/dev/null || apt-get -qy install 'qemu-system-x86=1:7.2*' >/dev/null
qemu-system-x86_64 --version | sed -n 1p

python3 - <<'END'
import json, subprocess, sys, time

# The guest counts in eight pages: cli; inc dword [0x8000] … inc dword [0xf000]; jump back.
code = b"\xfa" + b"".join(b"\x66\xff\x06\x00" + bytes([page]) for page in range(0x80, 0x100, 0x10)) + b"\xeb\xd6"
open("disk", "wb").write((code.ljust(510, b"\0") + b"\x55\xaa").ljust(1 << 20, b"\0"))

def start(more=""):
    line = "timeout 120 qemu-system-x86_64 -accel tcg -m 16 -nodefaults -display none -qmp stdio -drive file=disk,format=raw,if=virtio,readonly=on "
    qemu = subprocess.Popen((line + more).split(), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    def ask(command, **arguments):
        print(json.dumps({"execute": command, "arguments": arguments}), file=qemu.stdin, flush=True)
        return next(said["return"] for said in map(json.loads, qemu.stdout) if "return" in said or "error" in said)
    ask("qmp_capabilities")
    return ask

def counters(ask):
    ask("pmemsave", val=0x8000, size=0x8000, filename="memory")
    memory = open("memory", "rb").read()
    return [memory[at:at + 4] for at in range(0, 0x8000, 0x1000)]

def stale(downtime):
    source, destination = start(), start("-S -incoming unix:way")
    while bytes(4) in counters(source): time.sleep(0.2)
    source("migrate-set-parameters", **{"max-bandwidth": 200_000, "downtime-limit": downtime})
    source("migrate", uri="unix:way")
    while source("query-migrate")["status"] != "completed" or destination("query-status")["status"] == "inmigrate": time.sleep(0.2)
    count = sum(here != there for here, there in zip(counters(source), counters(destination)))
    source("quit"), destination("quit")
    print(f"downtime limit {downtime} ms: completed, {count} of 8 pages are stale")
    return count

if not stale(20) or stale(2_000_000): sys.exit("CHANGED")
END
