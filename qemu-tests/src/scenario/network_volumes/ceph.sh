# Runs one Ceph monitor and one OSD with the pool `volumes`, and prints the key of the user `flock`.
mkdir mon osd
id=$(cat /proc/sys/kernel/random/uuid)
cat > ceph.conf <<END
[global]
fsid = $id
mon host = v1:10.77.0.200:6789
public network = 10.77.0.0/24
ms bind msgr2 = false
keyring = $PWD/keyring
run dir = /run
log file = $PWD/\$name.log
crash dir = $PWD
mon cluster log file = /dev/null
mon data = $PWD/mon
mon data avail crit = 0
osd data = $PWD/osd
osd objectstore = memstore
memstore device bytes = 4294967296
osd pool default size = 1
osd crush chooseleaf type = 0
END
export CEPH_CONF=$PWD/ceph.conf
{
  ceph-authtool -C keyring -g -n mon. --cap mon 'allow *'
  for name in client.admin osd.0; do
    ceph-authtool keyring -g -n $name --cap mon 'allow *' --cap osd 'allow *' --cap mgr 'allow *'
  done
  monmaptool --create --fsid "$id" --addv a '[v1:10.77.0.200:6789]' monmap
  ceph-mon -i a --mkfs --monmap monmap
  ceph-mon -i a
  ceph osd new "$id"
  ceph-osd -i 0 --mkfs --osd-uuid "$id"
  ceph-osd -i 0
  ceph osd pool create volumes 8
  timeout 120 rbd pool init volumes
  rbd create --size 1G volumes/default.pgdata
} >setup.log 2>&1 || { cat setup.log; exit 1; }
ceph auth get-or-create-key client.flock mon 'profile rbd' osd 'profile rbd pool=volumes'
