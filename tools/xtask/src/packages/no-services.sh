#!/bin/sh
# Stands in for the programs by which a package's scripts enable and start its services.
[ "${0##*/}" = deb-systemd-helper ] || exit 0
# Recording the units without their links keeps them disabled when the package is upgraded.
if [ "$1" = enable ]; then
    shift
    set -- update-state "$@"
fi
exec /usr/bin/deb-systemd-helper "$@"
