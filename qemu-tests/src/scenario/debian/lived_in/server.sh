#!/bin/sh
# Puts a Debian 13 server into service, with the defaults of Ubuntu Server where the two differ.
# /root/web.tar is the image for Docker's container.
set -eu

# Ubuntu restarts outdated services without asking.
cat >/etc/needrestart/conf.d/ubuntu.conf <<'END'
$nrconf{restart} = 'a';
END

# Ubuntu enforces profiles for programs that images have too. This one lets its programs load their
# libraries, and little else.
cat >/etc/apparmor.d/strict <<'END'
include <tunables/global>
profile strict /{hello,busybox} {
    include <abstractions/base>
}
END
systemctl restart apparmor
cp /bin/cat /hello
/hello /etc/passwd 2>&1 | grep -q 'Permission denied'
rm /hello
# Ubuntu's unprivileged processes cannot leave the host's policy.
echo kernel.apparmor_restrict_unprivileged_unconfined=1 >/etc/sysctl.d/10-apparmor.conf
sysctl -q -p /etc/sysctl.d/10-apparmor.conf

printf 'defaults {\n user_friendly_names yes\n find_multipaths on\n}\n' >/etc/multipath.conf
printf '[Resolve]\nDNS=10.77.0.1\n' >/etc/systemd/resolved.conf
ln -sf ../run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
systemctl restart multipathd systemd-resolved

ufw allow 22,80,81,443,7402,7500:7755/tcp
ufw allow 7400,7401/udp
ufw --force enable

# Without this, Docker stops its own containers when it restarts.
mkdir -p /etc/docker
echo '{ "live-restore": true }' >/etc/docker/daemon.json
systemctl -q enable --now docker
docker import /root/web.tar web
docker run --detach --name web --restart always -p 8000:80 web /busybox httpd -f -h /www

# The same libc under a higher version is an upgrade for dpkg and needrestart.
cd /root
dpkg-deb -R libc6.deb libc6
sed -i '/^Version:/s/$/.1/' libc6/DEBIAN/control
dpkg-deb -Znone -b libc6 libc6.deb
