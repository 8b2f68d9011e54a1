#!/usr/bin/env bash
# Unpacks the go-redis of Debian's unstable suite below target/go-redis, because Debian 12 has only version 5. It comes
# from the mirror that this machine uses. Nothing is installed, and the machine's lists of packages stay as they are.
set -euo pipefail
cd "$(dirname "$0")/../.."

# shellcheck disable=SC2016 # apt expands the field.
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' 'Identifier: Packages' | sort -u | sed -n 1p)
[ -n "$mirror" ] || { echo "error: apt knows no mirror of Debian; run apt-get update first" >&2; exit 1; }

mkdir -p target
work=$(mktemp -d "$PWD/target/go-redis.XXXXXX")
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/lists/partial"
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror unstable main" >"$work/sources.list"
apt=(apt-get -qq -o "Dir::Etc::SourceList=$work/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State::Lists=$work/lists"
    -o "Dir::Cache=$work" -o Acquire::Languages=none)
"${apt[@]}" update --error-on=any
(cd "$work" && "${apt[@]}" download golang-github-{redis-go-redis,cespare-xxhash-v2,dgryski-go-rendezvous}-dev)
for package in "$work"/*.deb; do
    dpkg-deb --extract "$package" "$work/files"
done
rm -rf target/go-redis
mv "$work/files/usr/share/gocode" target/go-redis
