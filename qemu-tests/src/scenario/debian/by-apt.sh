# shellcheck shell=bash
# Installs and upgrades a Debian server from a signed repository. Sourced after lab.sh, with a package in $HOME/bin and one in $HOME/two.
server=root@10.77.0.10
cp "$HOME"/bin/*.deb "$HOME/quelea_1_all.deb"
dpkg-deb -R "$HOME"/two/*.deb tree
sed -i '/^Version:/s/$/.1/' tree/DEBIAN/control
dpkg-deb -Zgzip -z1 -b tree "$HOME/quelea_2_all.deb"
# shellcheck source=tools/tests/flock/manual/repository.sh
. "$CLONE/tools/tests/flock/manual/repository.sh"
serve_releases 10.77.0.1

by_script() { ssh $server sh <install.sh; }
by_apt() { ssh $server 'apt-get update; apt-get upgrade --yes'; }
# Debian's own mirrors are out of reach.
ssh $server '! command -v cargo rustc quelea && rm -f /etc/apt/sources.list'
by_script
ssh $server quelea --version
pack nginx
quelea up $server
# `up` has left the package's programs alone.
ssh $server '! dpkg --verify quelea | grep -v /usr/share/'
quelea run nginx --name web -p 8080:80
pods_before=$(pods)
version=$(ssh $server dpkg-query -W quelea)

offer forged
is_refused by_script 'NO_PUBKEY|Missing key'
offer altered
is_refused by_apt 'Hash Sum mismatch'
[ "$(ssh $server dpkg-query -W quelea)" = "$version" ]

offer second
by_apt
[ "$(ssh $server dpkg-query -W quelea)" = "$version.1" ]
agent_ends_with $server two
eventually curl -fsS http://10.77.0.10:8080/
[ "$(pods)" = "$pods_before" ]
