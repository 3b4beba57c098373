# shellcheck shell=bash disable=SC2016,SC2034,SC2154
# A flock that uses what is new since 6caf57c. Sourced by the scripts beside it.
# The checks and the small tools are those of the older releases; what describes their flocks is replaced here.
# shellcheck source=../6caf57c/lab.sh
. "$here/../6caf57c/lab.sh" || { echo "this needs the folders of the four earlier releases beside its own" >&2; exit 2; }

# --- The flock berlin: n1 and n2 run pods, n2 has further addresses, and n3 is a tiebreaker.

PATIENCE=${PROMISE_PATIENCE:-180}
own() { python3 "$here/speak.py" "$@"; }
forbidden() { QUELEA_DETAILED_EXITCODE=1 ends 7 "$@"; }
# alerts NAME: the subjects of that alert, as JSON.
alerts() { q alert ls | jq --arg name "$1" 'map(select(.alert == $name).subject)'; }
phases() { api "/v1/releases/$1" n1 | jq '[.releases[].phase]'; }
# found FILTER: prints its results, and fails if there is none.
found() { jq -r "($1) // empty" | grep .; }
generation() { q ps "$1" | found '.apps[0].generation'; }

surroundings() {
    local program
    for program in flock openssl; do command -v $program >/dev/null || { echo "this needs $program" >&2; exit 2; }; done
    unset "${!COMPOSE_@}" "${!XDG_@}" QUELEA_{API,DETAILED_EXITCODE,OSV,NAMESPACE} {http,https,all,no}_proxy {HTTP,HTTPS,ALL,NO}_PROXY
    umask 022
    cp -r "$here/data/foreign" $files
    chmod -R u=rwX,go=rX $files
    mkdir -p host operators tokens
    ip addr add 10.78.0.254/16 dev flock0
    export QUELEA_FLOCK=$WORK/berlin QUELEA_NODE=unix:/run/n1/api.sock QUELEA_PULL=never TOKEN=first
}

# worker NAME NUMBER DISK-CLASS [LINES]: the keys and node.toml of a node that runs pods.
worker() {
    quelea node init "$1" --out "nodes/$1/credentials" >>said 2>&1
    node_toml "$1" "$2" 'capacity = { cpu = 8, memory_mib = 8192, disk_class = "'"$3"'" }
grants.host_paths = ["/run/promise/host"]
'"${4:-}"
}
power_on() {
    node_start n1 1 "$WORK/nodes/n1/n1.toml"
    # Its second address has to be there before its agent starts.
    node_start n2 $'2/16 dev eth0\naddr add 10.78.0.2' "$WORK/nodes/n2/n2.toml"
    node_start n3 3 "$WORK/nodes/n3/n3.toml"
    berlin_is_up
}

# The programs of the images are in root/ and bird/.
new_flock() {
    local name
    mkdir pages
    echo 'of an image' >pages/index
    quelea image pack root --out tool.oci --tag tool:1 --entrypoint /tool --cmd wait >>said 2>&1
    for name in bird pages; do quelea image pack $name --out $name.oci --tag $name:1 >>said 2>&1; done
    quelea flock init berlin --name berlin --operator owner >>said 2>&1 || { lost "flock init"; verdict; exit; }
    flock_id berlin
    worker n1 1 ssd $'join = ["10.77.0.2"]\nlog_level = "info"\nbgp = { peers = ["10.77.0.254"], asn = 65001, peer_asn = 65000 }'
    worker n2 2 ssd $'join = ["10.77.0.1"]\nadvertise = ["10.78.0.2", "10.77.8.2"]'
    quelea node init n3 --out nodes/n3/credentials >>said 2>&1
    node_toml n3 3 $'join = ["10.77.0.1"]\ncapacity = { pods = 0 }'
    power_on || { lost "nodes do not start with the keys of node.toml"; verdict; exit; }
    for name in tool bird pages; do does "the image $name" quelea image import $name.oci; done
    # Before there are secrets, which this would seal again while releases change them.
    does "operator add --admin --key" enrol admin --admin
}

# services SERVICE...: prints a Compose file. Each service is `NAME: KEYS`.
services() {
    local service
    printf '%s\n' 'x-quick: &quick { image: "tool:1", stop_grace_period: 1s, deploy: { update_config: { monitor: 1s, failure_action: rollback } } }' \
        'secrets: { token: { environment: TOKEN } }' 'volumes: { data: {}, other: {} }' services:
    for service; do echo "  ${service%%:*}: { <<: *quick, ${service#*:} }"; done
}
# compose PROJECT SERVICE...: writes it to $files/PROJECT. up PROJECT [OPTIONS] runs that.
compose() { mkdir -p "$files/$1" && services "${@:2}" >"$files/$1/compose.yaml"; }
up() { quelea run "$files/$1" "${@:2}"; }
edition() { echo "environment: { EDITION: '$1' }"; }
# crashes ACTION: the keys of a service that fails.
crashes() { echo "command: [exit, '3'], deploy: { update_config: { monitor: 10m, failure_action: $1 } }"; }

# --- Releases and leases.

# interrupted APP COMMAND...: kills the command once it has stopped that app.
interrupted() {
    "${@:2}" >>said 2>&1 &
    local command=$!
    soon json '.apps[0] | .stopped or .generation > 1' "the command stops $1" q ps "$1"
    kill -9 $command 2>/dev/null
    wait $command 2>/dev/null
}
# renamed PROJECT [KEYS of web]: a release that has stopped `db`, and waits for its pod before it starts `store` and updates `web`.
renamed() {
    compose "$1" 'db: volumes: ["data:/data"], command: [deaf], stop_grace_period: '"${grace:-1s}" "web: secrets: [token], $(edition 1)"
    does "the project $1" up "$1"
    soon does "a file in its volume" in_pod "$1/db.0" write /data/mark "of $1"
    compose "$1" 'store: volumes: ["data:/data"]' "web: secrets: [token], $(edition 2), ${2:-}"
    TOKEN=second interrupted "$1/db" quelea run "$files/$1"
}
# paused PROJECT
paused() {
    compose "$1" "good: $(edition 1)" "bad: $(edition 1)"
    does "the project $1" up "$1"
    compose "$1" "good: $(edition 2)" "bad: $(edition 2), $(crashes pause)"
    ends 4 "a release that pauses" up "$1"
    soon json 'any(. == "paused")' "the phase paused" phases "$1"
}
restore_is_interrupted() {
    soon does "a volume to restore" quelea volume create books/ledger --on n1
    soon does "its files" eval 'speak pack first | quelea volume import books/ledger'
    { run='"deaf"' writer books/clerk 'source = "ledger"' && echo 'stop = { grace = "1h" }'; } >clerk.toml
    soon does "its copy" quelea volume copy books/ledger --to n2
    does "its app" quelea run clerk.toml
    interrupted books/clerk quelea backup restore books/ledger --from latest --timeout 3600
}

of_finished() {
    soon prints 'of finished' "the flock finishes a release: the new app has the data" in_pod finished/store.0 cat /data/mark
    soon prints 2 "its other app is updated" in_pod finished/web.0 env EDITION
    soon prints second "its secret is set" in_pod finished/web.0 cat /run/secrets/token
    soon json 'all(. == "complete")' "it is complete" phases finished
    soon json '.[-1] | .revision == 2 and .ended == "served"' "the history says served" q app history finished/
    prints 'store web' "the old name stays stopped" running finished
}
of_undone() {
    soon json '.[-1] | .revision == 2 and .ended == "undone"' "the flock undoes a release that fails" q app history undone/
    soon json 'all(. == "undone")' "the phase undone" phases undone
    soon prints 'db web' "the old name is back, and the new one is retired" running undone
    soon prints 'of undone' "it has the data" in_pod undone/db.0 cat /data/mark
    soon prints 1 "the spec before the failed release" in_pod undone/web.0 env EDITION
    soon prints first "the secret before it" quelea secret get undone/token
}
of_paused() {
    soon json 'any(. == "halted/")' "a paused release raises ChangeUnfinished" alerts ChangeUnfinished
    soon prints 2 "it is not undone" in_pod halted/good.0 env EDITION
    compose halted "good: $(edition 2)" "bad: $(edition 3)"
    does "corrected files" up halted
    soon json 'all(. != "halted/")' "they end the alert" alerts ChangeUnfinished
}
of_leases() {
    soon json 'any(. == "books/")' "the lease of a killed restore raises ChangeUnfinished" alerts ChangeUnfinished
    json '.apps[0].stopped' "its app stays stopped" q ps books/clerk
    does "start ends that lease" quelea start books/clerk --detach
    soon json 'all(. != "books/")' "and its alert" alerts ChangeUnfinished
}

# --- Keys.

forever=2999-01-01
# One at a time, since each writes the bundle.
operator() { flock "$WORK/bundle.lock" quelea flock operator "$@"; }
# enrol NAME [OPTIONS]: with a key of their own.
enrol() { operator add "$1" --key "$(quelea flock operator keygen "operators/$1")" --out "sent/$1" "${@:2}" && cp "sent/$1"/* "operators/$1/"; }
add() { operator add "$1" --out "operators/$1" "${@:2}"; }
version() { spec "$1" | sed "s/^cpu/env = { EDITION = \"$2\" }\ncpu/" | quelea run -; }
administrators() {
    soon does "an administrator adds an operator" as admin add delegate --verb deploy --namespace delegated --expires $forever
    soon does "who deploys" as delegate version delegated/app 1
    does "a key that expires at once" add expired --verb deploy --namespace delegated --expires 1s
    quelea flock operator keygen operators/applicant >applicant.pub 2>>said
}
retirement() {
    does "a key to retire" add former --verb deploy --namespace handed
    soon does "its first version" as former version handed/app 1
    does "its second" as former version handed/app 2
    does "operator rm --retire" operator rm former --retire
}
# A key that has made a token, and whose release is paused, is revoked.
revocation() {
    does "a key to revoke" add stolen --verb deploy,secret --namespace dropped
    soon does "the role exists" test -e team/minor/flock.json
    soon does "its token" as stolen token void minor
    as stolen paused dropped
    does "operator rm" operator rm stolen
}

of_keys() {
    soon does "an administrator's operator deploys" as delegate version delegated/app 2
    soon does "an administrator adds another" as admin add second --read-only
    matches 'quelead join ' "and invites a node" as admin quelea node invite n9 --installed
    refused "but appoints no administrator" as admin add third --admin
    soon forbidden "an expired key is refused" as expired quelea ps
    soon json 'any(test("expired")) and all(test("delegate") | not)' "the alert OperatorKeyExpiring" alerts OperatorKeyExpiring
    does "grant --expires" operator grant expired --expires 90d
    soon json 'any(.apps[]; .namespace == "delegated")' "it renews the key, with its rights" as expired q ps
    does "a public key of quelea-key-1" operator add applicant --key "$(cat applicant.pub)" --read-only --out sent/applicant
    cp sent/applicant/* operators/applicant/
    soon does "its private key" as applicant quelea ps
}
# It seals secrets again, so it comes last.
administrator_retires() {
    does "an administrator is retired" operator rm admin --retire
    soon does "their operator stays" as delegate quelea stop delegated/app --detach
}
of_former_keys() {
    forbidden "a retired key is refused" as former quelea ps
    does "rollback to a version of a retired key" quelea rollback handed/app --generation 1 --detach
    soon prints 1 "that version runs" in_pod handed/app.0 env EDITION
    forbidden "a revoked key is refused" as stolen quelea ps
    soon json 'any(. == "dropped/")' "the release of a revoked key leaves ChangeUnfinished" alerts ChangeUnfinished
    compose dropped "good: $(edition 2)" "bad: $(edition 3)"
    does "new files" up dropped --detach
    soon json 'all(. != "dropped/")' "they end that alert" alerts ChangeUnfinished
}

# --- Projects: source objects, exclusive volumes and mounted content.

set_of_specs() { local name; mkdir -p $files/set && for name; do spec "set/$name" >"$files/set/$name.toml"; done; }
sources() {
    does "a directory of manifests" quelea run $files/cluster --detach
    set_of_specs one two three
    does "a directory of specs" quelea run $files/set --detach
}
of_sources() {
    mkdir -p $files/elsewhere
    sed 's/value: "1"/value: "2"/' $files/cluster/web.yaml >$files/elsewhere/web.yaml
    does "one manifest of a project" quelea run $files/elsewhere/web.yaml --detach
    soon prints 2 "it is deployed" in_pod cluster/web.0 env EDITION
    soon prints of-the-secret "it keeps the Secret of another file" in_pod cluster/web.0 env PASSWORD
    soon prints of-the-config-map "and the ConfigMap" in_pod cluster/web.0 env LEVEL
    soon prints 'web /' "and the Ingress with its Service" who http://cluster.localhost/
    soon json '.passes == false' "and the NetworkPolicy" q flock net trace keys/all cluster/web:8080
    does "rm FILE" quelea rm $files/cluster/route.yaml --detach
    soon json 'all(.host != "cluster.localhost")' "its Ingress leaves the project" q ingress ls
    rm -rf $files/set
    set_of_specs one two
    does "a directory that has dropped a spec" quelea run $files/set --remove-orphans --detach
    soon prints 'one two' "its app is removed" running set
}

# writer APP VOLUME-KEYS [LINE...]
writer() { mounts='{ volume = "data", path = "/data" }' spec "$1" "volume = [{ name = \"data\", kind = \"named\", $2 }]" "${@:3}"; }
runs() { quelea run --detach "$@" -; }
writers() {
    local on_n1='place = { require = ["node == n1"] }'
    does "exclusive = true" eval 'writer declared/app "exclusive = true" "$on_n1" | runs'
    does "two writers by consent" eval 'writer agreed/app "exclusive = true" "replicas = 2" | runs --force writers'
    does "exclusive = false" eval 'writer shared/app "exclusive = false" | runs'
    does "a volume that declares nothing" eval 'writer found/app "" "$on_n1" | runs'
    soon does "a database in it" in_pod found/app.0 write /data/PG_VERSION 17
    soon does "and in the other" in_pod shared/app.0 write /data/PG_VERSION 17
}
of_writers() {
    soon does "the consent to two writers holds" ready agreed/app 2
    soon does "the first writer runs" eval 'ready declared/app 1 && ready found/app 1 && ready shared/app 1'
    refused "a second replica on an exclusive volume" quelea scale declared/app 2 --detach
    refused "a second app on a database's files" eval 'writer found/other "" | runs'
    does "a second replica with exclusive = false" quelea scale shared/app 2 --detach
    prints 17 "run-once reads an exclusive volume" quelea app run-once found/app -- cat /data/PG_VERSION
    refused "and does not write it" quelea app run-once found/app -- write /data/PG_VERSION 18
    does "run-once --force writers" quelea app run-once found/app --force writers -- write /data/once once
    does "scale --force writers" quelea scale declared/app 2 --force writers --detach
    soon does "both replicas run" ready declared/app 2
}

# site EDITION: `pages` is too large for configs, `uploads` is copied, and `site.conf` is a settings file.
site() {
    local page
    mkdir -p $files/site/{pages,uploads}
    for page in {1..20}; do echo "page $page of edition $1" >"$files/site/pages/$page"; done
    echo 'of the project' | tee $files/site/site.conf >$files/site/uploads/file
    compose site 'web: volumes: ["./pages:/pages:ro"], labels: { tier: front }' 'admin: volumes: ["./site.conf:/etc/site.conf"]' \
        'store: volumes: ["./uploads:/uploads"], labels: { tier: back }'
}
content() {
    site 1
    does "mounted content" up site
    soon does "a pod changes a settings file" in_pod site/admin.0 write /etc/site.conf 'of a pod'
    soon json 'any(. == "site/admin.0")' "the alert MountedFileChanged" alerts MountedFileChanged
    site 2
    does "the second edition, which ties that pod to its node" up site
    # Only the times of modification are left to recognise the copy by.
    soon does "a copied directory moves" eval 'quelea volume move site/dir---uploads --to "$(other_than site/store)"'
}
node_of() { q ps "$1" | found 'first(.pods[] | select(.ready).node)'; }
other_than() { node_of "$1" | tr 12 21; }
changed_files() { api "/v1/apps/$1/changed-files" "$(node_of "$1")"; }
of_content() {
    local before
    soon prints 'page 20 of edition 2' "mounted content" in_pod site/web.0 cat /pages/20
    soon prints 'of a pod' "a settings file that a pod has changed" in_pod site/admin.0 cat /etc/site.conf
    soon json 'any(.path == "/etc/site.conf")' "its node lists that file" changed_files site/admin
    before=$(generation site/web)
    site 2
    echo edited >$files/site/uploads/file
    does "the same content from another checkout" up site --detach
    soon prints edited "an edit follows into a copy that has moved" in_pod site/store.0 cat /uploads/file
    prints "$before" "the same content replaces no pod" generation site/web
    does "rollback of mounted content" quelea rollback site --revision 1 --detach
    soon prints 'page 20 of edition 1' "the content of the first revision" in_pod site/web.0 cat /pages/20
}

# --- Keys of specs and settings of nodes.

settings() {
    mkdir -p host/made
    does "node set" quelea node set n2 bgp.peers=10.77.0.254,10.77.0.253 bgp.asn=65002 bgp.peer_asn=65000 log_level=debug
    does "the host access api" quelea node set all grants.namespace.keys.host_access+=api
    does "a config" eval 'echo "of the flock" | quelea config set keys/peers'
    soon matches '\bapi\b' "n1 has heard of the grant" api /v1/plan/offers/keys
    does "specs with the new keys" quelea run --detach "$specs/keys.toml"
    soon does "ingress set --bgp" quelea ingress set --bgp on --bgp-image bird:1 --address 10.5.0.1
}
# from_pod REPLICA COMMAND...: in its network.
from_pod() {
    local process
    process=$(grep -lsz "^QUELEA_POD=${1#*/}\$" /proc/[0-9]*/environ | head -n 1)
    [ -n "$process" ] && nsenter --net="${process%environ}ns/net" "${@:2}"
}
# The nodes whose replicas of keys/near answer a pod on n1, once both are ready.
answering() {
    local app replica
    app=$(q ps keys/near | found 'select(.apps[0].ready == 2)') || return
    for replica in $(from_pod keys/all.0 curl -sS --max-time 30 "http://$(jq -r '.apps[0].address' <<<"$app"):8080/#[1-12]" | cut -d' ' -f1 | sort -u); do
        jq -r ".pods[] | select(.name == \"$replica\" and .ready).node" <<<"$app"
    done
}
bird_of() { local pod; pod=$(q ps quelea-system/bgp | found ".pods[] | select(.node == \"$1\" and .ready).name") && quelea pod cp "quelea-system/$pod:/run/bgp/bird.conf" "tmp/bird.$1" && cat "tmp/bird.$1"; }
of_settings() {
    soon prints 'of an image' "a volume of the kind image" in_pod keys/all.0 cat /pages/index
    soon does "create" eval 'in_pod keys/all.0 write /made/file made && test -s host/made/below/file'
    soon matches ' /tmp tmpfs [^ ]*noexec' "noexec" in_pod keys/all.0 cat /proc/mounts
    soon does "writable" in_pod keys/all.0 append /etc/peers 'of a pod'
    soon matches '^40[13]$' "host access: api" eval 'from_pod keys/all.0 curl -sk --max-time 30 -o /dev/null -w "%{http_code}" "https://$(in_pod keys/all.0 env QUELEA_API | sed "s/.*@//")/v1/status"'
    soon prints n1 "near" answering
    soon json '.name == "n2"' "a node answers at an address of advertise" q --node n2@10.78.0.2 status
    soon json '.[0] | .address == "10.5.0.1" and any(.holders[]; . == "n1")' "a node with peers announces the address" q ingress addresses
    soon matches 'local as 65001;.*neighbor 10.77.0.254 as 65000;.*10\.5\.0\.1/32' "[bgp] of node.toml" bird_of n1
    soon matches 'local as 65002;.*neighbor 10.77.0.254 as 65000;' "bgp of node set" bird_of n2
    soon matches DEBUG "log_level" quelea node logs n2
}

# --- The service, with each key of serve.toml.

# token NAME ROLE [EXPIRES]: into tokens/NAME.
token() { quelea serve token add "$1" --role "$2" --expires "${3:-$forever}" >"tokens/$1"; }
team() {
    local name
    mkdir -p team provider
    does "a role" operator add devs --verb deploy,secret --namespace shop,blog,wiki,mail --out team/devs
    does "a read-only role" operator add viewer --read-only --out team/viewer
    does "a role of one project" operator add minor --read-only --namespace dropped --out team/minor
    cp "$here/data/serve.toml" team/
    echo made-for-this >team/client-secret
    certificate authority
    for name in team/service provider/server; do
        certificate "${name#*/}" IP:10.77.0.254 -CA authority.crt -CAkey authority.key -addext basicConstraints=CA:FALSE
        mv "${name#*/}".{crt,key} "${name%/*}/"
    done
    cp authority.crt team/
    openssl genrsa -out provider/signing.key 2048 2>>said
    soon does "serve token add" eval 'token robot devs && token wall viewer && token expired devs 1s && token revoked devs'
    does "serve token rm" quelea serve token rm revoked
}
# Installs the unit, with a stand-in for systemctl. It refuses a program in a temporary or home directory.
as_unit() {
    mkdir -p /run/systemd/system /etc/systemd/system installed
    cp -r "$BIN/quelea" team installed/
    sed -i 's/:7444/:7445/' installed/team/serve.toml
    echo '#!/bin/sh' >installed/systemctl && chmod +x installed/systemctl
    PATH=$WORK/installed:$PATH does "serve install" "$WORK/installed/quelea" serve install installed/team
    rm -r /run/systemd
}
url=https://10.77.0.254:7444
# rest METHOD PATH [OPTIONS of curl]: as the token $who, or with $bearer. Prints {status, etag, body}.
rest() {
    local path=$2
    [[ $path = /* ]] || path=/projects/$path
    curl -sS --max-time 400 --cacert team/authority.crt -X "$1" -H "Authorization: Bearer ${bearer:-$(cat "tokens/${who:-robot}")}" \
        -w '\n%{http_code} %header{etag}' "${@:3}" "$url/api/v1$path" |
        jq -Rsc 'split("\n") | (.[-1] | split(" ")) as [$status, $etag] | (.[:-1] | join("\n")) as $text | {status: ($status | tonumber), $etag, body: (try ($text | fromjson) catch $text)}'
}
# answers STATUS FILTER METHOD PATH [OPTIONS of curl]: the filter looks at the body, and has $etag. Notes the answer for its fields.
answers() {
    json ".status == $1 and (.etag as \$etag | .body | $2)" "${what:+$what: }$3 $4 answers $1${who:+ to the token $who}" noted "${@:3}"
}
noted() {
    local answer
    answer=$(rest "$@") && echo "$answer" && jq -c --arg route "$1 ${2%%\?*}" '. + {$route}' <<<"$answer" >"$(mktemp tmp/noted.XXXXXX)"
}
# serving PATH: starts the provider, and the service on a directory or on a packed one.
serving() {
    own provider >>said 2>&1 &
    # An upload below /run would be taken for the files of a node.
    mkdir -p /var/lib/uploads
    TMPDIR=/var/lib/uploads quelea serve "$1" >>said 2>&1 &
    soon answers 200 '.person == "token:robot" and .role == "devs"' GET /session
}
# shop EDITION [SERVICE...]
shop() { services "web: command: [wait, 'edition $1'], $(edition "$1"), labels: { tier: front }" "${@:2}"; }
requests() {
    answers 200 '.revision == 1' POST 'shop/deploy?wait=300&pull=never' --data-binary "$(shop 1 'extra: ')"
    answers 200 '.revision == 2' POST 'shop/deploy?wait=300&pull=never' --data-binary "$(shop 2 'extra: ')"
    answers 200 '.revision == 3' POST 'shop/rollback?wait=300' -H 'Idempotency-Key: incident'
    answers 200 '.apps | length == 1' DELETE shop/apps/extra
}
of_tokens() {
    local who
    who=wall answers 200 '.role == "viewer"' GET /session
    who=wall answers 403 '.code == "forbidden"' POST shop/stop
    for who in expired revoked void; do soon answers 401 '.code == "unauthorized"' GET /session; done
    who=
    what='a repeated Idempotency-Key' answers 200 '.revision == 3' POST 'shop/rollback?wait=299' -H 'Idempotency-Key: incident'
    what='it submits nothing' answers 200 'map(.revision) == [1, 2, 3] and all(.person == "token:robot" and .key == "devs")' GET shop/revisions
    what='the same key for another request' answers 422 '.code == "refused"' POST shop/restart -H 'Idempotency-Key: incident'
}
# Prints the session of a person who goes through the provider.
signed_in() {
    rm -f cookies
    curl -sS --fail --max-time 60 --cacert team/authority.crt -L -c cookies -o /dev/null $url/login && grep -o 'qs_[^[:space:]]*' cookies
}
job() { own sign "{\"aud\": \"deployments\", $1}"; }
of_sign_in() {
    local bearer github='"repository": "example/shop", "ref": "refs/heads/main", "event_name": "push"'
    soon matches '^qs_' "[oidc]" signed_in
    bearer=$(grep -o 'qs_[^[:space:]]*' cookies)
    what='a session' answers 200 '[.person, .role, .other_roles] == ["developer@example.com", "devs", ["viewer"]]' GET /session
    answers 200 '.role == "devs"' DELETE /session
    what='after signing out' answers 401 true GET /session
    bearer=$(job "$github") what='a job of GitHub' soon answers 200 '.role == "devs"' GET /session
    bearer=$(job '"project_path": "example/shop", "ref": "main", "ref_type": "branch", "pipeline_source": "push"') what='a job of GitLab' answers 200 '.role == "devs"' GET /session
    bearer=$(job "$github"', "event_name": "pull_request"') what='a pull request' answers 401 true GET /session
    bearer=$(job "$github"', "iss": "https://10.77.0.254:1"') what='a forge that is down' answers 503 '.code == "unavailable"' GET /session
}

furnish() {
    beside renamed finished
    beside renamed undone "$(crashes rollback)"
    beside paused halted
    beside restore_is_interrupted
    beside administrators
    beside retirement
    beside revocation
    beside eval 'team; serving team; requests'
    beside sources
    beside writers
    beside content
    beside settings
    together
}
# What all of that means, and what can be done with it. It holds in a new flock and in a stored one.
in_effect() {
    local part
    for part in finished undone paused leases keys former_keys sources writers content settings tokens sign_in; do beside of_$part; done
    together
}

# --- What a flock knows beyond the facts of the older releases, one line each.

# What operators decided: a backup has it, too.
decided() {
    local app
    for app in keys/all keys/near declared/app cluster/web site/web site/admin; do echo "app $app has the spec $(sum quelea app spec $app)"; done
    q -n site ps | jq '.apps | map({app, labels: {tier: .labels.tier}})' | each '"app site/\(.app)"'
    q flock operator ls | jq 'map({name, key, verbs, namespaces, admin, expires_ms})' | each '"operator \(.name)"'
    q serve token ls | jq 'map(select(.state != "void") | {name, role, state, expires_ms})' | each '"token \(.name)"'
    q node settings | jq -r '.[] | "setting of \(.target): \(.key) = \(.value)"'
    q ingress set | jq '{bgp, address}' | lines ingress:
}

# What the flock itself has beside that.
lived() {
    q flock operator ls | jq 'map({name, signed_by})' | each '"operator \(.name)"'
    q serve token ls | jq 'map({name, state, by})' | each '"token \(.name)"'
    api /v1/releases/halted | jq '.releases | map({id, revision, phase})' | each '"the release of halted"'
    q app history shop/ | jq 'map({revision, operator, person, restores})' | each '"revision \(.revision) of shop"'
    q app history shop/extra | jq 'map({generation, operator, person, change})' | each '"generation \(.generation) of shop/extra"'
    q app history handed/app | jq 'map({generation, operator})' | each '"generation \(.generation) of handed/app"'
    q flock audit | jq -r '.[] | select(.what == "app/shop/extra") | "audit: \(.verb) of \(.what) by \(.who) for \(.person)"'
    q flock audit | jq -r '.[] | select(.detail // "" | test("log_level")) | "audit: \(.verb) of \(.what) has the values"'
    q node inspect n2 | jq '{other_addresses, nat_addresses}' | lines n2:
    api /v1/node/log n3 | jq -r '"n3 remembers the crash \(.crashes[])"'
}
