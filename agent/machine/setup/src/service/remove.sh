# Uninstalls the node. $files lists the installed files; with $purge its state is deleted too.
printf -- '--- quelea\n'
systemctl -q disable quelea.service 2>/dev/null
units=
for unit in quelea.service quelea-pods.service; do
    [ "$(systemctl show -P LoadState "$unit")" = not-found ] || units="$units $unit"
done
# One command for both units, so that the agent sees that its pods are stopping too.
[ -z "$units" ] || systemctl stop $units || exit 1
# quelead may be elsewhere in PATH, or already deleted by an interrupted call.
clean=$(PATH=${quelead%/*}:$PATH command -v quelead) && { "$clean" clean || exit 1; }
systemctl stop run-quelea.mount 2>/dev/null
for file in $files "$quelead"; do
    # Packaged files are left to `apt remove quelea`.
    ! dpkg -S "$file" >/dev/null 2>&1 || continue
    rm -f "$file" "$file.old" "$file.new" || exit 1
done
# Where needrestart is not installed, its directories were created for our file.
[ -e /etc/needrestart/needrestart.conf ] || rmdir /etc/needrestart/conf.d /etc/needrestart 2>/dev/null
rm -rf /run/quelea /etc/quelea || exit 1
if [ -n "$purge" ] && [ -e /var/lib/quelea ]; then
    # The directory may be a mount point.
    find /var/lib/quelea -mindepth 1 -delete || exit 1
    rmdir /var/lib/quelea 2>/dev/null
fi
systemctl daemon-reload
systemctl reset-failed quelea.service quelea-pods.service 2>/dev/null
! systemctl -q is-active systemd-networkd || networkctl reload
exit 0
