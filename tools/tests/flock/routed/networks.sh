# shellcheck shell=bash
# Rewires the machines of $MACHINES. The test's own namespace is the internet, with the operator in it.
read -ra machines <<<"${MACHINES:-}"
declare -A routers

# on MACHINE-NUMBER|ROUTER COMMAND...
on() {
    local pid=${routers[$1]:-${machines[$1 - 1]}}
    nsenter --net="/proc/$pid/ns/net" "${@:2}"
}

internet() {
    sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1 net.ipv6.conf.default.accept_dad=0
    ip address flush dev machines
}

# address MACHINE ADDRESS: the machine's router, which is this host, has the first address of that subnet.
address() {
    local gateway=${2%.*}.1 length=24 flags=()
    [[ $2 != *:* ]] || gateway=${2%:*}:1 length=64 flags=(nodad)
    ip link set "m$1" nomaster
    ip address add "$gateway/$length" dev "m$1" "${flags[@]}"
    on "$1" ip address add "$2/$length" dev eth0 "${flags[@]}"
    on "$1" ip route add default via "$gateway"
}

# public MACHINE ADDRESS...
public() {
    local one
    on "$1" ip -4 address flush dev eth0
    for one in "${@:2}"; do address "$1" "$one"; done
}

has_own_network() {
    [ "$(readlink "/proc/$1/ns/net")" != "$(readlink /proc/self/ns/net)" ]
}

# router MACHINE OUTER INNER: puts the router `rMACHINE` between the machine and the internet.
router() {
    local name=r$1
    serve unshare --net sleep infinity
    routers[$name]=$!
    until has_own_network $!; do sleep 0.05; done
    ip link add "$name" up type veth peer name wan netns $!
    ip address add "${2%.*}.1/24" dev "$name"
    ip link set "m$1" netns $!
    on "$name" sysctl -qw net.ipv4.ip_forward=1
    on "$name" ip -batch - <<END
link set lo up
link set wan up
link set m$1 up
address add $2/24 dev wan
address add ${3%.*}.1/24 dev m$1
route add default via ${2%.*}.1
END
    on "$1" ip -4 address flush dev eth0
    on "$1" ip address add "$3/24" dev eth0
    on "$1" ip route add default via "${3%.*}.1"
    on "$name" nft 'add table ip nat; add chain ip nat pre { type nat hook prerouting priority -100; }
        add chain ip nat post { type nat hook postrouting priority 100; }'
}

# forwarded MACHINE ADDRESS: 1:1 NAT. Every such machine has the same private address.
forwarded() {
    router "$1" "$2" 10.0.0.4
    on "r$1" nft "add rule ip nat pre ip daddr $2 dnat to 10.0.0.4; add rule ip nat post oifname wan snat to $2"
}

# masqueraded MACHINE ADDRESS: a home router that chooses random ports. The operator reaches the machine as from its own network.
masqueraded() {
    router "$1" "198.18.$1.2" "$2"
    on "r$1" nft "add rule ip nat post oifname wan masquerade random
        add chain ip nat input { type filter hook input priority 0; }; add rule ip nat input iifname wan drop"
    ip route add "$2" via "198.18.$1.2"
    nft "add table ip private; add chain ip private forward { type filter hook forward priority 0; }
        add rule ip private forward ip daddr $2 drop"
}

# restart_router MACHINE [LAST-BYTE-OF-A-NEW-ADDRESS]
restart_router() {
    if [ -n "${2:-}" ]; then
        on "r$1" ip address flush dev wan
        on "r$1" ip address add "198.18.$1.$2/24" dev wan
        on "r$1" ip route add default via "198.18.$1.1"
    fi
    on "r$1" conntrack -F 2>/dev/null
}

power_off() {
    pkill -KILL -P "${machines[$1 - 1]}"
}
