# Facts of a machine, one a line: `name=value`; a name may come again. Its arguments are the files to compare. It changes nothing.
printf -- '--- quelea\n'
say() { printf '%s=%s\n' "$1" "$2"; }
# Each line of a file.
lines() { [ -r "$2" ] && sed "s/^/$1=/" "$2" && echo; }

say clock_s "$(date +%s)"
say hostname "$(cat /proc/sys/kernel/hostname)"
say arch "$(uname -m)"
say kernel "$(uname -r)"
say first_process "$(cat /proc/1/comm)"
[ -e /sys/fs/cgroup/cgroup.controllers ] && say cgroup v2
lines os_release /etc/os-release
lines route /proc/net/route

say controllers "$(cat /sys/fs/cgroup/cgroup.controllers 2>/dev/null)"
[ -c /dev/net/tun ] && say tun yes
say user_namespaces "$(cat /proc/sys/user/max_user_namespaces 2>/dev/null)"
say apparmor "$(cat /proc/sys/kernel/apparmor_restrict_unprivileged_userns 2>/dev/null)"
for link in $(awk '$2 == "00000000" { print $1; exit }' /proc/net/route); do
    say mtu "$(cat "/sys/class/net/$link/mtu")"
done
sed -n 's/^[[:space:]]*nameserver[[:space:]]\{1,\}\([^[:space:]#;]*\).*/resolver=\1/p' /etc/resolv.conf 2>/dev/null
systemctl is-active chrony chronyd ntp ntpd ntpsec openntpd systemd-timesyncd 2>/dev/null | grep -qx active &&
    say keeps_time yes

# Firewalls: what they let in, and whether pods' packets are forwarded.
if said=$(ufw status 2>/dev/null) && [ "${said%%active*}" = 'Status: ' ]; then
    say ufw "$(echo "$said" | awk '/ALLOW/ { printf "%s ", $1 }')"
fi
[ "$(firewall-cmd --state 2>/dev/null)" = running ] && say firewalld "$(firewall-cmd --list-ports)"
if said=$(iptables -S FORWARD 2>/dev/null); then
    case $said in *mesh0*) ;; *'-P FORWARD DROP'*) say forward drop ;; esac
fi

# Free room where files are written; a directory that does not exist yet is made in the one above.
for dir in /usr/bin /var/lib; do
    say free_kib "$(df -Pk "$dir" | awk 'END { print $4 }') $dir"
done

# Ports of a node that others listen at: 7400, 7401 and 7402 in /proc/net/*.
holder() { ss "-Hlnp$1" "sport = :$2" 2>/dev/null | sed -n 's/.*users:(("\([^"]*\)".*/\1/p' | head -n 1; }
for port in 7400:1CE8 7401:1CE9; do
    grep -hqs "^ *[0-9]*: [0-9A-F]*:${port#*:} " /proc/net/udp /proc/net/udp6 &&
        say taken "UDP ${port%:*} $(holder u "${port%:*}")"
done
grep -hqs '^ *[0-9]*: [0-9A-F]*:1CEA [0-9A-F:]* 0A ' /proc/net/tcp /proc/net/tcp6 &&
    say taken "TCP 7402 $(holder t 7402)"

# What an earlier installation has left.
lines flock /etc/quelea/flock.json
lines node /etc/quelea/node.toml
say state "$(ls -A /var/lib/quelea 2>/dev/null | head -n 1)"
say service "$(systemctl is-active quelea.service 2>/dev/null)"
say enabled "$(systemctl is-enabled quelea.service 2>/dev/null)"
[ -e /var/lib/dpkg/info/quelea.list ] && say packaged yes
for file; do
    [ -e "$file" ] && say sha256 "$(sha256sum "$file")"
done
exit 0
