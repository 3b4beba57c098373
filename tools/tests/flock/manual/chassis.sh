#!/bin/sh
# The machine number $1 behind a simulated BMC. ipmi_sim runs this in that machine's directory.
set -eu
number=$1
shift

is_on() {
    [ -e pid ] && kill -0 "$(cat pid)" 2>/dev/null
}

# The firmware finds nothing to boot on the used disks, and goes on to the network.
start() {
    qemu-system-x86_64 -M q35 -cpu max,la57=off,erms=off -m 1024 -nodefaults -display none -serial "file:$HOME/serial$number" -device virtio-rng-pci \
        -drive if=pflash,format=raw,unit=0,readonly=on,file=/usr/share/OVMF/OVMF_CODE_4M.fd -drive if=pflash,format=raw,unit=1,file=variables \
        -fw_cfg name=opt/org.tianocore/IPv6PXESupport,string=n \
        -drive file=system,format=raw,if=none,id=system,cache=unsafe -device "nvme,drive=system,serial=system$number" \
        -drive file=data,format=raw,if=none,id=data,cache=unsafe -device "virtio-blk-pci,drive=data,serial=data$number" \
        -netdev "tap,id=lan,ifname=tap$number,script=no,downscript=no" \
        -device "virtio-net-pci,netdev=lan,mac=52:54:00:71:00:0$number,rombar=1,romfile=" >>"$HOME/servers.log" 2>&1 &
    echo $! >pid
}

case "$*" in
'get power') if is_on; then echo power:1; else echo power:0; fi ;;
'get boot') echo boot:default ;;
'set boot '*) echo "$3" >boot ;;
'set power 1') is_on || start ;;
'set power 0')
    if is_on; then kill -9 "$(cat pid)"; fi
    rm -f pid
    ;;
esac
