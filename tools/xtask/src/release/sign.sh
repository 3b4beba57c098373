#!/bin/sh
# sign.sh DIR KEY URL: makes a release's directory a signed apt repository, signs its checksums, and adds the install script.
set -eu
template=$(realpath "$(dirname "$0")/install.sh")
cd "$1"
key=$2 url=${3%/}
sign() { gpg --yes --local-user "$key" --digest-algo SHA512 --armor "$@"; }

rm -f Release InRelease
apt-ftparchive packages . >Packages
release=$(apt-ftparchive -o APT::FTPArchive::Release::Origin=Quelea release .)
printf '%s\n' "$release" >Release
# KEY may match several keys. Only the one that has signed is published.
status=$(sign --status-fd 1 --output InRelease --clearsign Release)
fingerprint=$(printf '%s\n' "$status" | awk '$2 == "SIG_CREATED" { print $NF }')
gpg --yes --export-options export-minimal --output quelea.gpg --export "${fingerprint:?gpg has made no signature}"

sed -e "s|@URL@|$url|" -e "s|@KEY@|$(base64 -w0 quelea.gpg)|" "$template" >install.sh
sed -i '/  install\.sh$/d' SHA256SUMS
sha256sum install.sh >>SHA256SUMS
sign --output SHA256SUMS.asc --detach-sign SHA256SUMS
echo "signed by $fingerprint; publish $PWD at $url"
