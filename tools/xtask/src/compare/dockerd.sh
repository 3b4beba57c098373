# shellcheck shell=sh
# PID 1 of the machine with Docker Engine. The variables come from docker.rs.
set -e
# It reads and writes none of the host's settings, sockets and data.
mkdir etc work
mount -t overlay overlay -o "lowerdir=/etc,upperdir=$PWD/etc,workdir=$PWD/work" /etc
for dir in /run /var/lib /opt; do mount -t tmpfs tmpfs $dir; done
rm -f /etc/resolv.conf
echo 'nameserver 127.0.0.1' >/etc/resolv.conf
echo '{}' >daemon.json
dockerd --config-file daemon.json --host "$DOCKER_HOST" --cgroup-parent "$CGROUP" \
    --exec-opt native.cgroupdriver=cgroupfs --init-path "$(command -v tini-static)" \
    --data-root "$PWD/data" --default-address-pool base=172.20.0.0/16,size=24 &
wait
