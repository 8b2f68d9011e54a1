#!/usr/bin/env bash
# Unpacks the etcd of Debian's unstable suite as target/etcd/etcd, for the comparison in benches/compare. It comes from
# the mirror that this machine uses. Nothing is installed, and the machine's lists of packages stay as they are.
set -euo pipefail
cd "$(dirname "$0")/.."

# shellcheck disable=SC2016 # apt expands the field.
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' 'Identifier: Packages' | sort -u | sed -n 1p)
[ -n "$mirror" ] || { echo "error: apt knows no mirror of Debian; run apt-get update first" >&2; exit 1; }

mkdir -p target/etcd
work=$(mktemp -d "$PWD/target/etcd/apt.XXXXXX")
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/lists/partial"
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror unstable main" >"$work/sources.list"
apt=(apt-get -qq -o "Dir::Etc::SourceList=$work/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State::Lists=$work/lists"
    -o "Dir::Cache=$work" -o Acquire::Languages=none)
"${apt[@]}" update --error-on=any
(cd "$work" && "${apt[@]}" download etcd-server)
dpkg-deb --extract "$work"/etcd-server_*.deb "$work/files"
mv "$work/files/usr/bin/etcd" target/etcd/etcd
target/etcd/etcd --version
