# Prints facts as `name=value` lines; names may repeat. The arguments are files to hash. Read-only.
printf -- '--- quelea\n'
fact() { printf '%s=%s\n' "$1" "$2"; }
# Each line of a file.
lines() { [ -r "$2" ] && sed "s/^/$1=/" "$2" && echo; }

fact clock_s "$(date +%s)"
fact hostname "$(cat /proc/sys/kernel/hostname)"
fact arch "$(uname -m)"
[ -r /proc/device-tree/model ] && fact model "$(tr -d '\000' </proc/device-tree/model)"
fact kernel "$(uname -r)"
fact libc "$(getconf GNU_LIBC_VERSION 2>/dev/null)"
fact first_process "$(cat /proc/1/comm)"
[ -e /sys/fs/cgroup/cgroup.controllers ] && fact cgroup v2
lines os_release /etc/os-release
lines route /proc/net/route
ip -o address show 2>/dev/null | awk '{ sub("/.*", "", $4); print "address=" $4 }'

fact controllers "$(cat /sys/fs/cgroup/cgroup.controllers 2>/dev/null)"
[ -c /dev/net/tun ] && fact tun yes
fact user_namespaces "$(cat /proc/sys/user/max_user_namespaces 2>/dev/null)"
fact apparmor "$(cat /proc/sys/kernel/apparmor_restrict_unprivileged_userns 2>/dev/null)"
for link in $(awk '$2 == "00000000" { print $1; exit }' /proc/net/route); do
    fact link "$link"
    fact mtu "$(cat "/sys/class/net/$link/mtu")"
done
sed -n 's/^[[:space:]]*nameserver[[:space:]]\{1,\}\([^[:space:]#;]*\).*/resolver=\1/p' /etc/resolv.conf 2>/dev/null
systemctl is-active chrony chronyd ntp ntpd ntpsec openntpd systemd-timesyncd 2>/dev/null | grep -qx active &&
    fact keeps_time yes

# Firewalls: allowed ports, and whether pod traffic is forwarded.
if output=$(LC_ALL=C ufw status verbose 2>/dev/null) && [ "${output%%active*}" = 'Status: ' ]; then
    printf '%s\n' "$output" | sed 's/^/ufw=/'
elif [ "$(firewall-cmd --state 2>/dev/null)" != running ]; then
    { iptables -S INPUT; nft list chains; } 2>/dev/null |
        grep -Eq '^-P INPUT DROP|hook input .*policy drop' && fact input drop
fi
# Describes a zone of firewalld. Services are listed as their ports.
zone() {
    fact firewalld "ports: $(firewall-cmd --list-ports "$@")"
    for service in $(firewall-cmd --list-services "$@"); do
        case $service in
        http) fact firewalld 'ports: 80/tcp' ;;
        https) fact firewalld 'ports: 443/tcp' ;;
        *) firewall-cmd --info-service="$service" | sed -n 's/^ *ports:/firewalld=ports:/p' ;;
        esac
    done
    firewall-cmd --list-all "$@" | sed -nE 's/^[[:space:]]*((target|interfaces|sources):|rule )/firewalld=\1/p'
}
if [ "$(firewall-cmd --state 2>/dev/null)" = running ]; then
    # The zone of the link with the default route comes first.
    main=$(firewall-cmd --get-zone-of-interface="${link:-lo}") || main=$(firewall-cmd --get-default-zone)
    fact firewalld "zone: $main"
    zone ${main:+"--zone=$main"}
    for name in $(firewall-cmd --get-active-zones | awk '/^[^ \t]/ { print $1 }'); do
        [ "$name" = "$main" ] || { fact firewalld "zone: $name" && zone "--zone=$name"; }
    done
fi 2>/dev/null
if output=$(iptables -S FORWARD 2>/dev/null); then
    case $output in *mesh0*) ;; *'-P FORWARD DROP'*) fact forward drop ;; esac
fi

# Free space. /var/lib stands for /var/lib/quelea, which may not exist yet.
for dir in /usr/bin /var/lib; do
    fact free_kib "$(df -Pk "$dir" | awk 'END { print $4 }') $dir"
done

# Listeners on the node's ports, which /proc/net/* shows in hexadecimal.
holder() { ss "-Hlnp$1" "sport = :$2" 2>/dev/null | sed -n 's/.*users:(("\([^"]*\)".*/\1/p' | head -n 1; }
for port in 7400:1CE8 7401:1CE9; do
    grep -hqs "^ *[0-9]*: [0-9A-F]*:${port#*:} " /proc/net/udp /proc/net/udp6 &&
        fact taken "UDP ${port%:*} $(holder u "${port%:*}")"
done
grep -hqs '^ *[0-9]*: [0-9A-F]*:1CEA [0-9A-F:]* 0A ' /proc/net/tcp /proc/net/tcp6 &&
    fact taken "TCP 7402 $(holder t 7402)"

# What an earlier installation has left.
lines flock /etc/quelea/flock.json
lines node /etc/quelea/node.toml
fact state "$(ls -A /var/lib/quelea 2>/dev/null | head -n 1)"
fact service "$(systemctl is-active quelea.service 2>/dev/null)"
fact enabled "$(systemctl is-enabled quelea.service 2>/dev/null)"
[ -e /var/lib/dpkg/info/quelea.list ] && fact packaged yes
for file; do
    [ -e "$file" ] && fact sha256 "$(sha256sum "$file")"
done
exit 0
