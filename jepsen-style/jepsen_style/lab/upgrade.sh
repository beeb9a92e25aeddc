#!/bin/bash
# upgrade.sh DIRECTORY IMAGE SOURCE...: build an apt repository with what a full upgrade of the disk image installs.
set -euo pipefail
umask 022
cd "$1"
mkdir -p state/lists/partial partial
debugfs -R "dump /var/lib/dpkg/status state/status" "$2"
shift 2
printf '%s\n' "$@" >state/sources.list
apt=(apt-get -qqy -o Dir::State="$PWD/state" -o Dir::State::status="$PWD/state/status" -o Dir::Cache="$PWD/state"
    -o Dir::Cache::archives="$PWD" -o Dir::Etc::sourcelist="$PWD/state/sources.list" -o Dir::Etc::sourceparts=-)
"${apt[@]}" update --error-on=any
"${apt[@]}" full-upgrade --download-only
rm -r state partial
# apt would decode the escaped colon of an epoch in a file name.
for file in *%*; do mv "$file" "${file//%/_}"; done
dpkg-scanpackages . >Packages
