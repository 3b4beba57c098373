printf -- '--- quelea\n'
set -e
sysctl -q -p /usr/lib/sysctl.d/60-quelea.conf || true
if systemctl -q is-active systemd-networkd; then networkctl reload; fi
systemctl daemon-reload
systemctl -q enable quelea.service
systemctl restart quelea.service
