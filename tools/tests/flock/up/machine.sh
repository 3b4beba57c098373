#!/bin/sh
# Boots systemd with an SSH server on a copy-on-write view of this machine's own files.
# machine.sh DIR NAME ADDRESS: run in new namespaces; DIR holds `key.pub`. The caller adds `eth0`.
# The disk stays in DIR for the next boot. DIR/late, if present, delays the address by so many seconds.
set -eu
dir=$1 name=$2 address=$3 files=$1/files root=$1/files/root
hostname "$name"
mkdir -p "$dir/state" "$files/upper" "$files/work" "$root"
mount -t overlay overlay -o "lowerdir=/,upperdir=$files/upper,workdir=$files/work" "$root"

# Nothing of this machine's disks, services and keys.
first_boot() {
    units=$root/etc/systemd/system
    rm -rf "$root/etc/quelea" "$root/etc/dropbear" "$root/root/.ssh"
    mkdir -p "$root/etc/dropbear" "$root/root/.ssh" "$root/old" "$root/var/lib/quelea" "$units"
    : >"$root/etc/fstab"
    : >"$root/etc/machine-id"
    echo "$name" >"$root/etc/hostname"
    ln -sf /dev/null "$units/systemd-networkd-wait-online.service"
    ln -sf /dev/null "$units/NetworkManager-wait-online.service"
    cat "$dir/key.pub" >"$root/root/.ssh/authorized_keys"
    chmod 700 "$root/root" "$root/root/.ssh"
    # `cargo xtask test` installs no system bus on a host that has none.
    if ! [ -e /lib/systemd/system/dbus.service ]; then
        find "${QUELEA_UNPACKED:?dbus is not installed}" -type f -printf '%P\n' | grep dbus |
            tar -C "$QUELEA_UNPACKED" -cT - | tar -C "$root" -x --keep-directory-symlink
        systemd-sysusers --root="$root" dbus.conf
    fi
    # Of this machine's services none is started.
    rm -rf "$units/multi-user.target.wants" "$root/usr/lib/systemd/system/multi-user.target.wants"
    printf '[Unit]\nRequires=sysinit.target dbus.socket sshd.service\nAllowIsolate=yes\n' >"$units/multi-user.target"
    printf '[Service]\nExecStart=/usr/sbin/dropbear -F -R -s\n' >"$units/sshd.service"
}
[ -e "$files/upper/etc/hostname" ] || first_boot

mount -t proc proc "$root/proc"
mount -t sysfs sysfs "$root/sys"
mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup"
mount -t tmpfs -o mode=755,size=64m tmpfs "$root/run"
# Otherwise systemd-tmpfiles spends the boot on deleting the overlay's view of the host's /tmp.
mount -t tmpfs tmpfs "$root/tmp"
mount -t tmpfs -o mode=755 tmpfs "$root/dev"
mkdir "$root/dev/pts" "$root/dev/shm" "$root/dev/net"
mount -t devpts -o newinstance,ptmxmode=0666 devpts "$root/dev/pts"
for node in null:1:3 zero:1:5 full:1:7 random:1:8 urandom:1:9 tty:5:0 console:1:3 net/tun:10:200; do
    numbers=${node#*:}
    mknod -m 666 "$root/dev/${node%%:*}" c "${numbers%:*}" "${numbers#*:}"
done
ln -s pts/ptmx "$root/dev/ptmx"
ln -s /proc/self/fd "$root/dev/fd"
# On a disk: overlayfs takes no upper directory on overlayfs, and EROFS no image on tmpfs.
mount --bind "$dir/state" "$root/var/lib/quelea"

until ip link show eth0 >/dev/null 2>&1; do sleep 0.05; done
ip link set lo up
if [ -e "$dir/late" ]; then
    (sleep "$(cat "$dir/late")" && ip address add "$address/24" dev eth0) &
else
    ip address add "$address/24" dev eth0
fi
ip link set eth0 up
cd "$root"
pivot_root . old
exec chroot . /bin/sh -c 'cd / && umount -l /old && container=test exec /lib/systemd/systemd --unit=multi-user.target --log-target=journal'
