#!/bin/sh
# Installs or upgrades quelea and quelead. Nothing is installed unless the key below has signed it.
set -eu
url='@URL@'
key='@KEY@'

fail() {
    echo "install.sh: $*" >&2
    exit 1
}

has() { command -v "$1" >/dev/null; }

from_repository() {
    keyring=/etc/apt/keyrings/quelea.gpg list=/etc/apt/sources.list.d/quelea.list
    install -D -m 644 "$tmp/quelea.gpg" "$keyring"
    echo "deb [signed-by=$keyring] $url ./" >"$tmp/quelea.list"
    # The source is added only if it works, and the machine's other sources need not be reachable.
    apt-get update --error-on=any --no-list-cleanup -o Dir::Etc::SourceList="$tmp/quelea.list" -o Dir::Etc::SourceParts=- ||
        fail "the repository at $url is unreachable or wrongly signed; nothing was installed"
    install -D -m 644 "$tmp/quelea.list" "$list"
    apt-get install --yes --no-install-recommends -o DPkg::Lock::Timeout=300 quelea
}

download() {
    curl -fsSL --retry 3 -o "$1" "$url/$(echo "$1" | sed 's/+/%2B/g')" || fail "cannot download $url/$1"
}

from_tarball() {
    for program in curl gpgv sha256sum tar; do has "$program" || fail "$program is missing; install it first"; done
    cd "$tmp"
    download SHA256SUMS
    download SHA256SUMS.asc
    gpgv --keyring ./quelea.gpg SHA256SUMS.asc SHA256SUMS ||
        fail "$url/SHA256SUMS is not signed by this script's key; nothing was installed"
    line=$(grep "  quelea_[^_/]*_$arch\.tar\.gz\$" SHA256SUMS) || fail "$url has no tarball for $arch"
    download "${line##* }"
    echo "$line" | sha256sum -c - || fail "${line##* } has a wrong checksum; nothing was installed"
    tar --no-overwrite-dir --keep-directory-symlink -C / -xzf "${line##* }"
    [ ! -d /run/systemd/system ] || systemctl daemon-reload
    [ ! -e /etc/quelea/flock.json ] || echo "This node runs its old agent until you run 'systemctl restart quelea'."
}

main() {
    case "$*" in '' | --tarball) ;; *) fail "usage: sh install.sh [--tarball]" ;; esac
    case "$(uname -sm)" in
    'Linux x86_64') arch=amd64 ;;
    'Linux aarch64') arch=arm64 ;;
    *) fail "this script is for Linux on x86-64 and arm64; $url/SHA256SUMS lists a tarball for macOS" ;;
    esac
    [ "$(id -u)" = 0 ] || fail "installing needs root; run 'sudo sh install.sh'"
    tmp=$(mktemp -d)
    trap 'rm -rf "$tmp"' EXIT
    trap 'exit 1' INT TERM
    echo "$key" | base64 -d >"$tmp/quelea.gpg"
    if [ $# = 0 ] && has apt-get; then from_repository; else from_tarball; fi
    /usr/bin/quelea --version
}

# A download that was cut off runs nothing.
main "$@" </dev/null
