#!/bin/sh
# Builds a Debian 13 server in the current directory: disk, vmlinuz, initrd, and root's SSH key.
set -eu
rm -rf root disk key key.pub
mmdebstrap --quiet --variant=minbase --format=directory \
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
    --include=systemd-sysv,udev,dbus,openssh-server,linux-image-cloud-amd64,zstd \
    --include=nftables,iproute2,procps,docker.io,wireguard-tools trixie root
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
