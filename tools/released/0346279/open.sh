#!/bin/bash
# Opens what users of build 0346279 have stored with another build, and looks whether all of it is there.
#
#   ./open.sh BIN_DIR [STORED]     BIN_DIR holds quelea and quelead; STORED is another archive than data/stored.tar.zst
#
# Prints a line for each loss and ends with 0 if there is none, 1 if there is one, 2 if it could not look. Needs root; touches no network
# but its own namespaces, and leaves nothing behind.
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=flock.sh
. "$here/flock.sh"
# shellcheck source=facts.sh
. "$here/facts.sh"
[ $# = 1 ] || [ $# = 2 ] || { sed -n '2,/^here/s/^# \{0,1\}//p' "$0" | sed '$d'; exit 2; }
stored=$(realpath "${2:-$here/data/stored.tar.zst}")
bin_dir "$1"
alone "$BIN" "$stored"

losses=0
lost() {
    losses=$((losses + 1))
    echo "lost: $*"
}
# holds WHAT EXPECTED COMMAND...: the command prints that before long.
holds() {
    local what=$1 expected=$2 end=$(($(date +%s) + PATIENCE)) said
    shift 2
    until said=$("$@" 2>&1) && [ "$said" = "$expected" ]; do
        [ "$(date +%s)" -lt "$end" ] || { lost "$what: \"$(head -c 300 <<<"$said" | tr '\n' ' ')\" in place of \"$expected\""; return; }
        sleep 0.2
    done
}
# compare FILE COMMAND: each line of the file is printed by the command before long.
compare() {
    local end=$(($(date +%s) + PATIENCE)) missing
    [ -s "$1" ] || { lost "the stored file $1 has no facts"; return; }
    while :; do
        $2 >now 2>said
        missing=$(grep -vxFf now "$1")
        if [ -z "$missing" ] || [ "$(date +%s)" -ge "$end" ]; then break; fi
        sleep 0.5
    done
    [ -z "$missing" ] || while read -r line; do lost "$line"; done <<<"$missing"
}
submit_late() {
    python3 -c 'import sys; sys.stdout.buffer.write(bytes.fromhex(open("late").read().strip()))' |
        curl -sS --fail-with-body --unix-socket /run/n1/api.sock --data-binary @- http://node/v1/records
}
late_runs() { quelea ps late -o json | is_true '.apps[0].ready == 1'; }
as() { # as OPERATOR COMMAND...: by its own bundle, over HTTPS
    QUELEA_FLOCK=$WORK/operators/$1 QUELEA_NODE=n1@10.77.0.1 "${@:2}"
}
does() { # does WHAT COMMAND...
    local what=$1
    shift
    "$@" >said 2>&1 || lost "$what: $(tail -n 1 said | head -c 300)"
}
began=$(date +%s)
part() { echo "$(($(date +%s) - began)) s: $*" >&2; }

zstd -dc --long=27 "$stored" | tar --numeric-owner --xattrs --warning=no-timestamp -xf - || { echo "$stored cannot be unpacked" >&2; exit 2; }
export QUELEA_FLOCK=$WORK/flock QUELEA_NODE=unix:/run/n1/api.sock QUELEA_PULL=never
age=$(($(date +%s) - $(cat made)))
[ $age -gt -60 ] || { echo "this machine's clock is $((-age / 86400)) days behind the one that stored this: nodes refuse what was signed in their future" >&2; exit 2; }
flock_id flock

part "the three nodes of $(cat version), $((age / 86400)) days old, with $("$BIN/quelea" --version)"
for n in 1 2 3; do node_start "n$n" "$n" "$WORK/nodes/n$n/n$n.toml"; done
flock_up 3 || lost "the nodes do not start on what is stored"
within "$PATIENCE" all_ready || lost "apps that ran do not run: $(all_ready 2>&1)"

part "what the flock knows"
compare decided facts_decided
compare lived facts_lived

part "what runs"
in_pod() { quelea exec "$1" -- /tool "${@:2}"; }
holds "a secret in its file" 'correct horse' in_pod web.0 cat /run/secrets/db
holds "a secret at a path of its own" 'correct horse' in_pod web.1 cat /etc/db.pw
holds "a secret in a variable" 'correct horse' in_pod web.0 env DB_PASSWORD
holds "a config in its file" 'Hello.' in_pod web.0 cat /run/configs/motd
holds "an app without a spec file" b in_pod quick.0 env A
holds "the third version of web" 3 in_pod web.1 env VERSION
holds "a secret of 85 readers" 12288 bash -c 'quelea exec keys/crowd.0 -- /tool cat /run/secrets/crowd | wc -c'
holds "the login of a registry" 'ann:pass:word' quelea secret get registry.registry.invalid+acme
for slot in 0 1; do
    holds "the files of shop/db.$slot" "$slot" in_pod "shop/db.$slot" cat /data/number
    holds "the owner of a file of shop/db.$slot" '644 33 33 10' in_pod "shop/db.$slot" stat /data/by-web
    holds "the newest version of a secret in shop/db.$slot" 'battery staple' in_pod "shop/db.$slot" env PASSWORD
done
holds "the files that an operator chose" copied in_pod again.0 cat /data/state
holds "the files of keys/all" 'kept by all' in_pod keys/all.0 cat /kept/all
holds "a secret that its spec gives another owner" '400 1000 1000 10' in_pod keys/all.0 stat /srv/key
holds "a directory of the host" 'of the host' in_pod keys/all.0 cat /host/file
for n in n1 n2 n3; do holds "the daemon on $n" here quelea logs "logger.$n"; done
answer() { curl -sS --max-time 2 "$1" | cut -d. -f1; }
holds "a published port of n1" 'hello from web' answer http://10.77.0.1/
holds "a published port of n3" 'hello from web' answer http://10.77.0.3/
app() { quelea ps "$1" -o json | jq -r ".apps[0].$2"; }
holds "the next run of a cron app" '31 23:00 UTC' bash -c "quelea ps yearly -o json | jq -r '.apps[0].next_run' | cut -d- -f3"
holds "an update that failed is undone" true app fragile undone
holds "an update that was paused" paused app half phase

reach() { quelea exec web.0 -- /hello get "$1" | cut -d. -f1; }
passes() { quelea net trace "$1" "$2" -o json | jq .passes; }
not_tried_again() {
    local n events
    for n in 1 2 3; do
        events=$(quelea --node "unix:/run/n$n/api.sock" events) && [ -n "$events" ] || { echo "n$n lists no events"; return 1; }
        ! grep 'default/fragile .*update failed' <<<"$events" || return 1
    done
}
does "a version that failed is not tried again after a power cut" not_tried_again
shut() { [ "$(passes ci/build shop/db.0:5432)$(passes ci/build shop/db.1:5432)" = falsefalse ] && [ "$(passes web shop/db:5432)" = true ]; }
does "rules of [allow] do not go by an app that had the address before and has ended for good" within "$PATIENCE" shut
for ended in shop/failed shop/migrate keys/parts yearly; do quelea rm $ended >said 2>&1 || lost "$ended cannot be deleted"; done
holds "an app by its name" db reach http://db.shop:5432/
holds "an app that stands for others" db reach http://db-read.shop:5432/
holds "a rule that lets web in" true passes web shop/db:5432
holds "a rule that keeps others out" false passes ci/build shop/db:5432

part "what can be done with it"
refuses() { # refuses WHAT COMMAND...: it ends with 1, and says why
    local what=$1
    shift
    "$@" >said 2>&1
    [ $? = 1 ] && [ -s said ] || lost "$what"
}
does "a bundle of an operator who may deploy in ci" as ci quelea stop ci/build
refuses "who may deploy in ci alone is kept out of the namespace default" as ci quelea stop web
does "a bundle of an operator who may change nodes" as ops quelea --node n3@10.77.0.3 uncordon n3
refuses "who may change nodes is kept from secrets" as ops quelea secret set db --from-file pw
holds "a bundle of an operator who may read secrets" 'battery staple' as keeper quelea secret get shop/pw
refuses "an operator who was removed is kept out" as former quelea ps
does "a record that was signed by the build of then" submit_late
does "its app runs" within "$PATIENCE" late_runs
does "a stopped app starts" quelea start halted
does "an app goes back to its first generation" quelea rollback web --generation 1
holds "the first generation of web" 1 in_pod web.0 env VERSION
does "an update goes on that was paused" quelea resume --detach half
does "the exported image comes in again" quelea image import hello.tar --tag exported:1
for image in tool:1 hello:1 exported:1; do
    holds "the image $image is whole" 0 bash -c "quelea image verify $image -o json | jq 'select(length > 0) | [.[].damaged[]] | length'"
done
if [ $age -lt $((360 * 86400)) ]; then
    does "a deleted app runs again" quelea run "$here/data/specs/gone.toml"
    quelea stop gone >said 2>&1
    does "its deleted files come back" quelea volume restore gone.0 --from n1 --kept 0
    quelea start gone >said 2>&1
    holds "the deleted files" 'left behind' in_pod gone.0 cat /left/note
else
    part "files that were deleted are a year old by now: they may be gone"
fi
does "credentials for another node" quelea init node n5 --out nodes/n5/credentials
sed 's/"n1"/"n5"/; s/10\.77\.0\.1"/10.77.0.5"/; s|nodes/n1/|nodes/n5/|; s|/run/n1"|/run/n5"|; /n4/d' nodes/n1/n1.toml >nodes/n5/n5.toml
node_start n5 5 "$WORK/nodes/n5/n5.toml"
holds "another node joins" alive bash -c "quelea nodes -o json | jq -r '.nodes[] | select(.name == \"n5\") | .state'"

part "the backup on blank nodes"
for n in n1 n2 n3 n5; do node_kill $n; done
does "a new flock from the backup" quelea restore backup --out new
export QUELEA_FLOCK=$WORK/new
flock_id new
for n in 1 2 3; do
    does "credentials from the backup" quelea init node "n$n" --out "blank/n$n/credentials" --label "vault=$([ $n = 1 ] && echo yes || echo no)"
    sed "s|nodes/n|blank/n|" "nodes/n$n/n$n.toml" >"blank/n$n/n$n.toml"
    node_start "n$n" "$n" "$WORK/blank/n$n/n$n.toml"
done
flock_up 3 || lost "blank nodes do not start with keys from the backup"
does "the backup is restored" quelea restore backup --detach
compare decided facts_decided
# Its files are not in the backup.
does "an app starts without the files that an operator chose once" quelea volume abandon again.0
within "$PATIENCE" all_ready || lost "apps of the backup do not run: $(all_ready 2>&1)"
holds "a secret from the backup" 'correct horse' in_pod web.0 cat /run/secrets/db
holds "a config from the backup" 'Hello.' in_pod web.1 cat /run/configs/motd
holds "a secret of a wide circle from the backup" 12288 bash -c 'quelea exec keys/crowd.0 -- /tool cat /run/secrets/crowd | wc -c'
holds "an app of the backup by its name" db reach http://db.shop:5432/
does "\`quelea restore\` ends well where there are cron apps, or jobs that have failed" quelea restore backup --timeout "$PATIENCE"

part "$([ $losses = 0 ] && echo "all of it is there" || echo "$losses losses")"
[ $losses = 0 ]
