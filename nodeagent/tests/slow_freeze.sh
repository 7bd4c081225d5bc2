#!/bin/sh
# User data of a guest that keeps writing. Its first freeze takes 25 s, and its second outlasts the host's patience.
cat >/run/hook <<'END'
#!/bin/sh
[ "$1" = freeze ] || exit 0
echo >>/run/freezes
case $(wc -l </run/freezes) in
  1) sleep 25 ;;
  2) sleep 110 ;;
esac
END
chmod +x /run/hook
while agent=$(pidof qemu-ga); do kill "$agent"; sleep 1; done
qemu-ga -d -t /run -l /run/qga.log -F/run/hook
while date >/data/now; do echo "has written" >/dev/ttyS0; sleep 1; done
