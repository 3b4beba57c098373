# shellcheck shell=sh disable=SC2154,SC2086
# Serves the LUNs of iscsi.sh with LIO, from a guest that $emulator runs. It can be run again after
# the server has ended. The guest's shell is at 127.0.0.1:2323.
truncate -s 1G lun1
[ -e lun2 ] || { echo photos > lun2; truncate -s 256M lun2; }
: > lio.log
$emulator -m 256 -nodefaults -display none -no-reboot -serial file:lio.log \
  -kernel lio.kernel -initrd lio.cpio -append "$settings" \
  -drive file=lun1,format=raw,if=virtio -drive file=lun2,format=raw,if=virtio \
  -netdev user,id=lan,restrict=on,hostfwd=tcp::3260-:3260,hostfwd=tcp:127.0.0.1:2323-:23 \
  -device virtio-net-pci,netdev=lan,romfile= >qemu.log 2>&1 &
echo $! > server.pid
until grep -q 'LIO is ready' lio.log; do
  kill -0 $! || { cat qemu.log lio.log; exit 1; }
  sleep 1
done
