#!/bin/busybox sh
# shellcheck shell=dash
# PID 1 of the guest that is the target. With the kernel argument `holder=ISID`, LUN 1 is reserved
# for that session of n1.
set -e
/bin/busybox mkdir -p /proc /sys /dev /var/target/pr
/bin/busybox mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs dev /dev
for module in $MODULES; do modprobe "$module"; done
mount -t configfs configfs /sys/kernel/config
ip link set eth0 up
ip address add 10.0.2.15/24 dev eth0
ip route add default via 10.0.2.2

name=iqn.2026-01.test:san
node=iqn.2026-12.internal.quelea
core=/sys/kernel/config/target/core/iblock_0
group=/sys/kernel/config/target/iscsi/$name/tpgt_1
mkdir -p $group/np/0.0.0.0:3260
ln -s $group /group
for disk in 1:vda 2:vdb; do
  lun=${disk%:*}
  mkdir -p "$core/$lun" "$group/lun/lun_$lun"
  echo "udev_path=/dev/${disk#*:}" > "$core/$lun/control"
  echo 1 > "$core/$lun/enable"
  echo "lun$lun" > "$core/$lun/wwn/vpd_unit_serial"
done
if [ -n "${holder:-}" ]; then
  echo "initiator_fabric=iSCSI,initiator_node=$node:n1,initiator_sid=$holder,mapped_lun=1,\
sa_res_key=$((0x5155000001000000)),res_holder=1,res_type=01,res_scope=00,res_all_tg_pt=0,\
target_fabric=iSCSI,target_node=$name,tpgt=1,port_rtpi=1,target_lun=1" > $core/1/pr/res_aptpl_metadata
fi
for lun in 1 2; do
  ln -s $core/$lun $group/lun/lun_$lun/disk
  for host in n1 n2 n3; do
    acl=$group/acls/$node:$host
    mkdir -p $acl/lun_$lun
    ln -s $group/lun/lun_$lun $acl/lun_$lun/disk
    printf flock > $acl/auth/userid
    printf open,sesame > $acl/auth/password
  done
done
echo 1 > $group/enable
nc -ll -p 23 -e sh &
echo 'LIO is ready'
wait
