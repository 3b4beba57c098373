main() {
    set -eu
    fail() {
        echo "quelea: $*" >&2
        exit 1
    }
    [ "$(id -u)" = 0 ] || fail 'joining a flock needs root: open a root shell with `sudo -i`, and run the join command there'
    [ -n "${QUELEA_INVITE-}" ] || fail '$QUELEA_INVITE is empty: copy the whole join command again'
    quelead=$(command -v quelead) && "$quelead" --help | grep -q 'quelead join' || {
        [ -z "$refused" ] || fail "$refused"
        [ "$(uname -m)" = "$arch" ] ||
            fail "this machine's architecture is $(uname -m), but the node at $at has quelead for $arch: install the package for this machine, then run the join command again"
        mkdir -p /usr/local/bin
        quelead=$(mktemp /usr/local/bin/quelead.XXXXXX)
        trap 'rm -f "$quelead"' EXIT
        # AppArmor may keep curl from opening a file here.
        curl -fsSk --pinnedpubkey "$pin" "https://$at/join/$ticket/quelead" >"$quelead" ||
            fail "cannot download quelead from $at: run the join command again"
        chmod 755 "$quelead"
    }
    "$quelead" join "$ticket" "$key@$at" </dev/null
}
main
exit
