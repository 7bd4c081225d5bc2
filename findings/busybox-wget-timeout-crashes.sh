#!/bin/bash
# busybox 1.35 (Debian 12): `wget -T SECONDS` ends in a segmentation fault before it opens a connection. Debian builds it without
# FEATURE_WGET_TIMEOUT, and the parser of options then stores the number through a null pointer. Use `timeout SECONDS wget` instead.
set -euo pipefail
command -v busybox >/dev/null || apt-get -qy install busybox-static >/dev/null
busybox | sed -n 1p

ulimit -c 0
status=0
busybox wget -T 4 || status=$?
[ $status -eq 139 ] || { echo "CHANGED"; exit 1; }
echo "wget -T crashes, even without a URL"
