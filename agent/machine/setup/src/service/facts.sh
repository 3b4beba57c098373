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
# Without those that expire soon, and floating ones.
ip -o address show up scope global 2>/dev/null |
    awk '!/ (temporary|deprecated|secondary|dadfailed) / { sub("/.*", "", $4); print "link=" $2, $4 }'

fact controllers "$(cat /sys/fs/cgroup/cgroup.controllers 2>/dev/null)"
[ -c /dev/net/tun ] && fact tun yes
fact user_namespaces "$(cat /proc/sys/user/max_user_namespaces 2>/dev/null)"
fact apparmor "$(cat /proc/sys/kernel/apparmor_restrict_unprivileged_userns 2>/dev/null)"
for link in $(awk '$2 == "00000000" { print $1; exit }' /proc/net/route); do
    fact mtu "$(cat "/sys/class/net/$link/mtu")"
done
sed -n 's/^[[:space:]]*nameserver[[:space:]]\{1,\}\([^[:space:]#;]*\).*/resolver=\1/p' /etc/resolv.conf 2>/dev/null
systemctl is-active chrony chronyd ntp ntpd ntpsec openntpd systemd-timesyncd 2>/dev/null | grep -qx active &&
    fact keeps_time yes

# The firewalls that have rules, for the advice. What they block is found by test packets.
[ -e /proc/sys/net/ipv4/conf/mesh0 ] && fact pod_network yes
harmless='^-P .* ACCEPT'
if LC_ALL=C ufw status 2>/dev/null | grep -qx 'Status: active'; then
    fact firewall ufw
    # Its policies and chains are changed through ufw.
    harmless='^-P | -j ufw6?-'
fi
if [ "$(firewall-cmd --state)" = running ]; then
    zone=$(firewall-cmd --get-zone-of-interface="${link:-lo}") || zone=$(firewall-cmd --get-default-zone)
    pods=$(firewall-cmd --get-zone-of-interface=mesh0) || pods=
    fact firewall "firewalld $zone $pods"
fi 2>/dev/null
for program in iptables ip6tables iptables-legacy ip6tables-legacy; do
    # Listing a table of the legacy backend would create it.
    case $program in
    *-legacy) tables=$(grep -x 'filter\|raw' "/proc/net/${program%tables-legacy}_tables_names" 2>/dev/null)
        "${program%-legacy}" -V 2>/dev/null | grep -q legacy && continue ;;
    *) tables='filter raw' ;;
    esac
    for table in $tables; do
        for chain in PREROUTING INPUT FORWARD OUTPUT; do
            "$program" -t "$table" -S "$chain" 2>/dev/null | grep -Eqv "$harmless" &&
                fact firewall "$program $chain ${table#filter}"
        done
    done
done
# Without the tables of the agent and of firewalld, and the chains of iptables.
nft list chains 2>/dev/null | awk '
    $1 == "table" { family = $2; table = $3 }
    $1 == "chain" { chain = $2 }
    $1 == "type" && $2 == "filter" && $4 ~ /^(ingress|prerouting|input|forward|output)$/ &&
        family ~ /^(inet|ip|ip6|netdev)$/ && table !~ /^(quelea|firewalld)/ &&
        (family == "inet" || chain != toupper($4)) {
        print "firewall=nft", $4, family, table, chain
    }'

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
