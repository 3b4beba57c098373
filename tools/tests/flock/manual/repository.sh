# shellcheck shell=bash
# Installs from a signed release on a local web server. Sourced after lab.sh, with two packages in $HOME.
url=http://10.0.0.1:8000
# The path of gpg-agent's socket has to be short.
GNUPGHOME=$(mktemp -d)
export GNUPGHOME
for name in publisher stranger; do gpg --batch --passphrase '' --quick-generate-key "$name" ed25519 sign never; done

# publish DIR KEY VERSION
publish() {
    mkdir "$1"
    cp "$HOME/quelea_$3_all.deb" "$1"
    dpkg-deb --fsys-tarfile "$1"/*.deb | gzip -1 >"$1/quelea_$3_$(dpkg --print-architecture).tar.gz"
    (cd "$1" && sha256sum quelea_* >SHA256SUMS)
    sh "$CLONE/tools/xtask/src/release/sign.sh" "$1" "$2" "$url"
}
publish first publisher 1
publish second publisher 2
publish forged stranger 2
gpgconf --kill all
rm -rf "$GNUPGHOME"
cp -r second altered
for file in altered/quelea_*; do printf altered | dd of="$file" bs=1 seek=1000000 conv=notrunc status=none; done

# The server answers If-Modified-Since by whole seconds.
offer() {
    sleep 1
    touch "$1"/*
    ln -sfn "$1" served
}
offer first
serve python3 -m http.server --bind 10.0.0.1 --directory served 8000
eventually curl -fsSO "$url/install.sh"

by_apt() { ssh root@10.0.0.11 sh <install.sh; }
by_tarball() { ssh root@10.0.0.12 sh -s -- --tarball <install.sh; }
# is_refused COMMAND PATTERN
is_refused() {
    if "$1" >output 2>&1; then return 1; fi
    cat output
    grep -qE "$2" output
}

by_apt
ssh root@10.0.0.11 quelea --version
pack nginx
quelea up root@10.0.0.11
ssh root@10.0.0.11 'dpkg --verify quelea'
quelea run nginx --name web --port 80
pods_before=$(pods)

offer forged
is_refused by_apt 'NO_PUBKEY|Missing key'
is_refused by_tarball 'not signed'
offer altered
is_refused by_apt 'Hash Sum mismatch'
is_refused by_tarball 'checksum'
ssh root@10.0.0.11 'dpkg -s quelea | grep -x "Version: 1"'
ssh root@10.0.0.12 '! test -e /usr/bin/quelead'

offer second
ssh root@10.0.0.11 apt-get install --only-upgrade --yes quelea
agent_ends_with root@10.0.0.11 two
[ "$(pods)" = "$pods_before" ]
by_tarball
ssh root@10.0.0.12 quelea --version
