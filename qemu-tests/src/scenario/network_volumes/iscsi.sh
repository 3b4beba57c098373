# Serves a blank LUN 1 and a used LUN 2 with tgt. It can be run again after the server has ended.
truncate -s 1G lun1
[ -e lun2 ] || { echo photos > lun2; truncate -s 256M lun2; }
tgtd -f >tgtd.log 2>&1 &
echo $! > server.pid
timeout 60 sh -c 'until tgtadm --op show --mode sys; do sleep 0.2; done' >/dev/null 2>&1
tgtadm --op new --mode target --tid 1 --targetname iqn.2026-01.test:san
for lun in 1 2; do
  tgtadm --op new --mode logicalunit --tid 1 --lun $lun --backing-store "$PWD/lun$lun"
done
tgtadm --op new --mode account --user flock --password open,sesame
tgtadm --op bind --mode account --tid 1 --user flock
tgtadm --op bind --mode target --tid 1 --initiator-address ALL
