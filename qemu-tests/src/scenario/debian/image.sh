#!/bin/sh
# Builds a Debian 13 server in the current directory: disk, vmlinuz, initrd, and root's SSH key.
# $1 is its architecture, and $2 lists further packages. The package of libc is kept in /root.
set -eu
rm -rf root disk key key.pub
more=,docker.io,wireguard-tools
if [ "$1" = arm64 ]; then
    more=
    # In a user namespace the emulator is registered for this script alone.
    mount -t binfmt_misc binfmt_misc /proc/sys/fs/binfmt_misc
    cat /usr/lib/binfmt.d/qemu-aarch64.conf >/proc/sys/fs/binfmt_misc/register
fi
mmdebstrap --architectures="$1" --skip=check/qemu --quiet --variant=minbase --format=directory \
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
    --include=systemd-sysv,udev,dbus,openssh-server,linux-image-cloud-"$1",zstd \
    --extract-hook='cp root/var/cache/apt/archives/libc6_*.deb libc6.deb' \
    --include="nftables,iproute2,procps$more,$2" trixie root
mv libc6.deb root/root
ssh-keygen -q -t ed25519 -N '' -f key
install -D -m 600 key.pub root/root/.ssh/authorized_keys
for n in 0 1 2; do
    printf '[Match]\nMACAddress=52:54:00:71:00:0%s\n[Network]\nAddress=10.77.0.1%s/24\nGateway=10.77.0.1\n' \
        "$n" "$n" >"root/etc/systemd/network/10-n$n.network"
done
rm -f root/etc/hostname root/etc/resolv.conf
: >root/etc/machine-id
chroot root systemctl --quiet enable systemd-networkd
chroot root systemctl --quiet disable docker docker.socket containerd
chroot root systemctl --quiet mask getty.target timers.target ldconfig e2scrub_reap
mv root/boot/vmlinuz-* vmlinuz
mv root/boot/initrd.img-* initrd
mkfs.ext4 -q -d root disk 6G
rm -rf root
