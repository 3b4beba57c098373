# shellcheck shell=bash disable=SC2016,SC2034,SC2154
# A flock that uses all that is new since 5157855. Sourced by the scripts beside it.
# The checks and the small tools are those of 5157855; what describes that release's sites is replaced here.
# shellcheck source=../5157855/lab.sh
. "$here/../5157855/lab.sh" || { echo "this needs the folders 0346279 and 5157855 beside its own" >&2; exit 2; }

# --- The flock berlin: n1 has the volumes, n2 their copies, and n3 is a tiebreaker.

repository=/run/promise/host/repository floating=10.77.5.50
# api PATH [NODE]: by default the node that commands go to.
api() { local own=${QUELEA_NODE#unix:/run/}; curl -sS --fail-with-body --max-time 30 --unix-socket "/run/${2:-${own%/*}}/api.sock" "http://node$1"; }
get() { curl -sS --noproxy '*' --fail --max-time 10 "$@"; }
heard() { jq -s . "$WORK/heard"; }
owner() { local said; said=$(in_pod "$1" stat "$2") && echo "${said% *}"; }
files_of() { quelea volume export "$1" | speak list; }
# has_files VOLUME TEXT WHAT: it holds what `speak pack TEXT` writes.
has_files() { prints '' "$3" eval "diff <(speak pack $2 | speak list) <(files_of $1)"; }

surroundings() {
    python3 -c 'import tomllib' || { echo "this needs Python 3.11" >&2; exit 2; }
    restic version 2>&1 | grep -qE '^restic (0\.(1[89]|[2-9][0-9])|[1-9])' || { echo "this needs restic 0.18 or later in PATH" >&2; exit 2; }
    unset "${!COMPOSE_@}" "${!RESTIC_@}" "${!XDG_@}" QUELEA_{DETAILED_EXITCODE,OSV,NAMESPACE} EDITION TOKEN {http,https,all,no}_proxy {HTTP,HTTPS,ALL,NO}_PROXY
    umask 022
    cp -r "$here/data/foreign" $files
    chmod -R u=rwX,go=rX $files
    mv $files/Team_Wiki/{dotenv,.env}
    mkdir -p host operators
    speak listen "$WORK/heard" 2>>said &
    export QUELEA_FLOCK=$WORK/berlin QUELEA_NODE=unix:/run/n1/api.sock QUELEA_PULL=never
}

power_on() {
    local n
    for n in 1 2 3; do node_start "n$n" "$n" "$WORK/nodes/n$n/n$n.toml"; done
    berlin_is_up
}
power_off() { local n; for n in n1 n2 n3; do node_kill $n; done; }

# worker NAME NUMBER DISK-CLASS [LINES]: the keys and node.toml of a node that runs pods.
worker() {
    quelea init node "$1" --out "nodes/$1/credentials" >>said 2>&1
    node_toml "$1" "$2" 'capacity = { cpu = 4, memory_mib = 4096, disk_class = "'"$3"'" }
grants = { host_paths = ["/run/promise/host"], interfaces = { home = "eth0", absent = "eth9" } }
registry = { proxy = "http://10.77.0.254:3128", no_proxy = ["10.77.0.254"] }
'"${4:-}"
}

blank() { # blank NAME NUMBER: its flock's bundle is NAME.flock
    export QUELEA_FLOCK=$WORK/$1.flock QUELEA_NODE=unix:/run/$1/api.sock
    flock_id "$1.flock"
    worker "$1" "$2" ssd
    node_start "$1" "$2" "$WORK/nodes/$1/$1.toml"
    within "$PATIENCE" sees "$1" 1 || { lost "the blank node $1 does not start"; return 1; }
}

# restic.oci, of this machine's programs: it is too large to be stored.
restic_image() {
    local name file
    mkdir -p restic/bin
    for name in restic sh cat sleep; do
        file=$(type -P $name)
        cp -L "$file" restic/bin/
        ldd "$file" 2>/dev/null | grep -o '/[^ ]*' | xargs -r cp -L --parents -t restic
    done
    quelea image pack restic --out restic.oci --tag restic:1 >>said 2>&1
}
# An image that a registry has is left out of the repository.
restic=localhost:5000/open/restic:1
restic_from_a_registry() {
    restic_image
    python3 "$here/../0346279/speak.py" registry 5000 restic.oci >>said 2>&1 &
    python3 "$here/../0346279/speak.py" proxy 10.77.0.254 3128 >>said 2>&1 &
    soon does "restic's image" quelea image pull $restic
}
with_password() { RESTIC_PASSWORD=made-for-this "$@"; }

# The programs of the image are in root/.
new_flock() {
    quelea init flock berlin --name berlin --operator ann >>said 2>&1 || exit 2
    flock_id berlin
    worker n1 1 ssd 'join = ["10.77.0.2"]'
    worker n2 2 hdd 'join = ["10.77.0.1"]'
    quelea init node n3 --out nodes/n3/credentials >>said 2>&1
    node_toml n3 3 $'join = ["10.77.0.1"]\ncapacity = { pods = 0 }'
    power_on || { lost "nodes do not start with the keys of node.toml"; verdict; exit; }
    mkdir -p root/seed
    echo 'of the image' >root/seed/file
    chown -R 70:71 root/seed
    does "image pack --owners --arch" quelea image pack root --out tool.oci --tag tool:1 --entrypoint /tool --cmd wait --owners keep --arch amd64
    does "image import" quelea image import tool.oci
}

settings() {
    does "ingress set --address" quelea ingress set --address $floating --trusted-proxies 198.51.100.0/24 --ipv6 on
    quelea ingress ca >ingress-ca.pem 2>>said
    does "alerts silence" quelea alerts silence AppDegraded quiet/ --for 36500d --comment 'for good'
    does "monitor --heartbeat" quelea monitor --webhook http://10.77.0.254:8099/hook --heartbeat http://10.77.0.254:8099/beat --alert-after 2s
    does "a class of two copies" quelea volume class add safe --replicas 2
    does "operator add --read-only" quelea operator add viewer --read-only --out operators/viewer
    does "operator add --no-logs" quelea operator add wall --read-only --no-logs --out operators/wall
}

# Volumes without apps, in each state.
volumes() {
    soon does "volume create" quelea volume create shop/archive --on n1 --size 2Mi
    soon does "volume import" eval 'speak pack first | quelea volume import shop/archive'
    soon does "volume copy to a node" quelea volume copy shop/archive --to n2
    soon does "volume import --replace, of gzip" eval 'speak pack second | gzip | quelea volume import shop/archive - --replace'
    mkdir -p host/copies
    soon does "volume copy to a directory" quelea volume copy shop/archive --to "$WORK/host/copies"
    soon does "volume import --replace" eval 'speak pack third | quelea volume import shop/archive --replace'
    soon does "volume resize" quelea volume resize shop/archive 3Mi
}
more_volumes() {
    local name
    for name in moved gone; do
        soon does "volume create --retain" quelea volume create shop/$name --on n1 --size 5Mi --retain 8760h --share-with reports
        speak pack $name >$name.tar
        soon does "volume import FILE" quelea volume import shop/$name $name.tar
    done
    soon does "volume move" quelea volume move shop/moved --to n2
    soon does "volume rm" quelea volume rm shop/gone
}

apps() {
    soon does "volume create --share-with" quelea volume create shop/uploads --on n1 --share-with reports
    soon does "volume import" eval 'speak pack upload | quelea volume import shop/uploads'
    soon does "a secret" quelea secret set shop/password --from-command 'echo of-the-shop'
    # Each has the password "open".
    printf '%s\n' 'bcrypt:$2b$04$qgeiS0Z5or4TN5Qsq7prPepmjK7akUv03QiY8B4eVU36yZeyc40gu' 'apr:$apr1$SG45ZKaL$h71zUywKjYXK0MN3QpuUN1' 'sha:{SHA}X8fji//gDKRq3YkUVGSi6vdZ1cI=' >staff
    does "an htpasswd file" quelea secret set shop/staff --from-file staff
    printf 'app = "quiet/none"\nplace = { require = ["nowhere"] }\ncontainer = [{ name = "c", image = "tool:1" }]\n' >quiet.toml
    does "specs with the new keys" quelea run --detach "$specs"/{db,web,reader,mirror,rare}.toml quiet.toml
    does "a manifest" quelea run --detach $files/cluster/queue.yaml
}

# A project of two revisions, which differ in a variable and a config file.
project() {
    echo 'edition = 1' >$files/Team_Wiki/site.conf
    does "a project" env EDITION=1 quelea run $files/Team_Wiki
    echo 'edition = 2' >$files/Team_Wiki/site.conf
    does "its second revision" quelea run $files/Team_Wiki
}

adoption() {
    soon does "a local volume" eval 'sed s/named/local/ "$specs/old.toml" | quelea run -'
    does "a file in it" in_pod shop/old.0 write /old/mark 'was local'
    does "it becomes a named one" quelea run --detach "$specs/old.toml"
}

furnish() {
    beside settings
    beside apps
    beside adoption
    beside volumes
    beside more_volumes
    beside project
    together
}

# --- What all of that means. It holds in a new flock and in a stored one.

in_effect() {
    beside of_volumes
    beside of_routes
    beside of_names
    beside of_keys
    beside of_alerts
    together
}

of_volumes() {
    soon prints upload "an imported file, in its pod" in_pod shop/web.0 cat /uploads/images/cat
    soon prints '600 999 65534' "its owner and mode, in another replica" owner shop/web.1 /uploads/private
    soon prints upload "a volume of another namespace; a file as subpath" in_pod reports/reader.0 cat /one
    ends 1 "read_only" in_pod reports/reader.0 write /all/empty/x x
    soon prints 'of the image' "a named volume has the image's files" in_pod shop/db.0 cat /seed/file
    matches ' 70 2000$' "fs_group" owner shop/db.0 /seed/file
    does "a scratch volume" in_pod shop/db.0 write /scratch/x x
    soon matches ' 3000$' "fsGroup" owner queue/broker.0 /spool
    soon prints 'was local' "the files that a named volume has adopted" in_pod shop/old.0 cat /old/mark
    soon has_files shop/archive third "owners, modes, times, links and attributes in a volume"
    soon has_files shop/moved moved "the same in a volume that was moved"
}

of_routes() {
    local user
    soon prints 'web /users' "rewrite" who http://shop.localhost/admin/users
    prints 'web /exact' "match = exact" who http://shop.localhost/exact
    prints 404 "match = exact takes nothing below" status_of http://shop.localhost/exact/x
    prints 'web /texts' "match = text" who http://shop.localhost/texts
    local target=(web -o /dev/null -w '%{http_code} %{redirect_url}')
    prints '308 http://shop.localhost/a?b=c' "redirect_to, redirect_status" "${target[@]}" 'http://www.localhost/a?b=c'
    prints '302 http://shop.localhost/new' "default: redirect_status" "${target[@]}" http://old.localhost/a
    prints 403 "from" status_of http://near.localhost/
    prints 200 "trusted_proxies, of the route and of the flock" status_of http://near.localhost/ -H 'X-Forwarded-For: 192.0.2.9, 198.51.100.1'
    for user in bcrypt apr sha; do soon prints 200 "basic_auth with $user" status_of http://staff.localhost/ -u $user:open; done
    prints 401 "basic_auth keeps others out" status_of http://staff.localhost/ -u sha:shut
    prints 200200429 "rate_limit, rate_burst" status_of 'http://slow.localhost/[1-3]'
    soon does "two replicas" ready shop/web 2
    web -c cookies http://sticky.localhost/ >stuck
    matches '\sroute\s' "sticky_cookie is set" cat cookies
    prints "$(cut -c1-5 stuck)" "sticky_cookie holds" eval 'web -b cookies "http://sticky.localhost/[1-6]" | cut -c1-5 | sort -u'
    soon does "headers of a probe" ready shop/mirror 1
    soon does "a route with headers" web --fail --include --compressed -H 'X-Debug: 1' -o mirrored http://mirror.localhost/app/x
    prints 5 "request_headers, response_headers, X-Forwarded-Prefix, compress" \
        grep -ciE '^(GET /inner/x |x-env: production|x-forwarded-prefix: /app|x-frame-options: DENY|content-encoding: gzip)' mirrored
    ends 1 "an empty value removes a header" grep -iE '^(x-debug|server):' mirrored
    soon matches '^[Rr]emote-[Uu]ser: ada.$' "forward_auth, auth_headers" web -b pass=yes -H 'Remote-User: eve' http://login.localhost/
    matches '^30[237] http://shop.localhost/login\?rd=http' "auth_signin" "${target[@]}" http://login.localhost/
    soon prints 'app /page' "a middleware of Traefik" who -kL http://wiki.localhost/wiki/page
    soon matches '^web.[01] /exact' "a floating address leads to the ingress" get -H 'Host: shop.localhost' http://$floating/exact
    soon matches '^web.[01] /' "and to a published port" get http://$floating:8088/
    soon prints 'reader.0 /' "[lan]" get http://10.77.5.53/
    matches 02:42:0a:4d:05:35 "mac of [lan]" ip neigh show 10.77.5.53
}

# resolves REPLICA NAME APP FILTER: to that address of `quelea ps APP`.
resolves() { local address; address=$(q net lookup "$1" "$2" | jq -r '.addresses[0] // empty') && [ -n "$address" ] && [ "$address" = "$(q ps "$3" | jq -r "$4")" ]; }
of_names() {
    soon prints db0 "hostname" in_pod shop/db.0 cat /proc/sys/kernel/hostname
    matches '\sdb0\.shop\.internal' "domainname" in_pod shop/db.0 cat /etc/hosts
    prints db:of-the-shop "{{ pod.env.NAME }}" in_pod shop/db.0 env URL
    soon does "aliases" resolves shop/web.0 sql.shop.test shop/db '.apps[0].address'
    soon does "headless" resolves shop/web.0 reader.reports reports/reader '.pods[0].ip'
    soon prints broker-0.brokers.queue.svc.cluster.local 'metadata.name and $(NAME) of a manifest' in_pod queue/broker.0 env MEMBER
    soon does "a name as Kubernetes has them" resolves shop/web.0 broker-0.brokers.queue.svc.cluster.local queue/broker '.pods[0].ip'
    soon json '.passes' "a NetworkPolicy admits" q net trace shop/web queue/broker:80
    soon json '.passes == false' "a NetworkPolicy keeps out" q net trace reports/reader queue/broker:80
    soon prints pg.wiki.test "hostname of a Compose file" in_pod team-wiki/db.0 cat /proc/sys/kernel/hostname
    soon json '.addresses | length > 0' "an alias of a Compose file" q net lookup team-wiki/app.0 postgres
    soon json '.passes' "networks of a Compose file admit" q net trace team-wiki/app team-wiki/db:80
    soon json '.passes == false' "networks of a Compose file keep out" q net trace team-wiki/edge team-wiki/db:80
    soon prints $'edition = 2\nof-the-wiki' "a project's config file and secret" in_pod team-wiki/app.0 cat /etc/site.conf /run/secrets/token
}

of_keys() {
    soon does "a read-only key reads logs" as viewer quelea logs shop/db
    ends 7 "and changes nothing" as viewer quelea --detailed-exitcode stop --detach quiet/none
    json '.apps | length > 0' "a key without logs lists apps" as wall q ps
    prints 'Forbidden 403' "and reads no logs" failure_as wall /v1/pods/shop/db.0/logs
}

of_alerts() {
    soon json 'any(.alert == "AppDegraded" and .subject == "keys/rare" and .state == "firing")' "an alert that was sent" q alerts
    soon json 'any(.subject == "quiet/none" and .state == "silenced")' "a silence" q alerts
    soon json 'any(.request == "GET /beat")' "the heartbeat" heard
}

# failure [OPTIONS of curl] URL: the code and the status of an error.
failure() { curl -sS --noproxy '*' --max-time 30 -w ' %{http_code}' "$@" | jq -rs '"\(.[0].code) \(.[1])"'; }
failure_as() {
    local key=$WORK/operators/$1
    failure --cacert "$key/ca.pem" --cert "$key/operator.pem" --key "$key/operator.key" --connect-to ::10.77.0.1: "https://node.quelea:7402$2"
}

# What is deleted, replaced or copied can be had back.
brought_back() {
    soon does "volume restore of a deleted volume" quelea volume restore shop/gone
    soon has_files shop/gone gone "the files of a deleted volume"
    soon json '.[] | select(.name == "gone") | [.size_bytes, .retain_ms, .shared_with] == [5242880, 31536000000, ["reports"]]' "its settings" api /v1/named-volumes
    soon does "volume restore --path" quelea volume restore shop/archive --from n1 --path "$WORK"/host/copies/shop/archive/2*
    soon has_files shop/archive second "the files of a copy in a directory"
    soon does "volume restore --from" quelea volume restore shop/archive --from n2
    soon has_files shop/archive first "the files of a copy on another node"
}
rolled_back() {
    does "rollback of a project" quelea rollback team-wiki --revision 1 --detach
    soon prints 1 "the spec of its first revision" in_pod team-wiki/app.0 env EDITION
    soon prints 'edition = 1' "the config file of its first revision" in_pod team-wiki/app.0 cat /etc/site.conf
}

# Where pods keep files: REPLICA DIRECTORY.
places='shop/db.0 /logs
shop/db.0 /own
shop/web.0 /uploads/empty
team-wiki/app.0 /media
team-wiki/app.0 /pages
team-wiki/db.0 /data
team-wiki/db.0 /odd
queue/broker.0 /spool'
leave_marks() {
    local pod dir
    while read -r pod dir; do soon does "a file in $pod $dir" in_pod "$pod" write "$dir/mark" "$pod $dir" </dev/null; done <<<"$places"
}
marks() { # marks WHEN
    local pod dir
    while read -r pod dir; do soon prints "$pod $dir" "the files of $pod in $dir$1" in_pod "$pod" cat "$dir/mark" </dev/null; done <<<"$places"
    soon prints 'team-wiki/app.0 /media' "two services share a volume$1" in_pod team-wiki/edge.0 cat /media/mark
    matches ' 70 2000$' "the owner of a file that a pod wrote to a subpath$1" owner shop/db.0 /seed/logs/db/mark
}

# --- What a flock knows beyond the facts of the older releases, one line each.

# each NAME: `lines` for each entry of a list, which the filter NAME names.
each() { jq -r ".[] | ($1) as \$name | "'paths(scalars != null) as $p | "\($name): \($p | map(strings) | join(".")) = \(getpath($p))"'; }

# What operators decided: both kinds of backup have it, too.
decided() {
    local app
    for app in $(q ps | jq -r '.apps[] | select(.namespace != "quelea-system") | "\(.namespace)/\(.app)"'); do
        echo "app $app has the spec $(sum quelea spec "$app")"
    done
    for app in shop/staff team-wiki/token quelea-system/class.{files,ceph}; do echo "secret $app is $(sum quelea secret get "$app")"; done
    api /v1/named-volumes | jq 'map({namespace, name, size_bytes, class, retain_ms, shared_with, network})' | each '"volume \(.namespace)/\(.name)"'
    q volume class ls | jq 'map(if .name == "safe" then {name, protocol} else . end)' | each '"class \(.name)"'
    q alerts silences | each '"silence"'
    q monitor | lines monitor:
    q ingress set | jq '{address, ipv6, trusted_proxies}' | lines ingress:
}

# What the flock itself has beside that.
lived() {
    api /v1/named-volumes | jq -r '.[] | "volume \(.namespace)/\(.name) was created at \(.created_ms), and is on \(.node)"'
    # What a move leaves behind goes after some minutes.
    q volume ls | jq -r '.[] | select(.app != "moved" and .node != "") | "\(.node) has \(.kind) files of \(.namespace)/\(.app) that are \(.state)"'
    q history team-wiki | jq 'map({revision, at_ms, operator, ended, generation: .apps["team-wiki/app"].generation})' | each '"revision \(.revision) of team-wiki"'
    q operator ls | jq 'map({name, verbs})' | each '"operator \(.name)"'
    api /v1/backups | jq -r '"backups are on: \(.enabled)", (.items[] | select(.good_ms > 0) | "the last backup of \(.item) is \(.snapshot) of \(.good_ms), by \(.method)")'
    q events --all --reason VolumeCreated,VolumeMoved,NodeCordoned | jq -r '"\(.node) had the event \(.reason) at \(.at_ms) \(.fields.volume // "")"'
}
# The command that ends the schedule prints its settings.
schedule() { q backup disable | jq '{repository, repository_id, every_ms, at_minute, keep, live, skip}' | lines "backups:"; }
snapshots() { local item; for item in flock shop/uploads shop/db.0; do q backup ls $item | each '"backup \(.id[:8])"'; done; }
