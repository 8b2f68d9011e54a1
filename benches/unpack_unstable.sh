#!/usr/bin/env bash
# benches/unpack_unstable.sh FOLDER PATH PACKAGE..: unpacks packages of Debian's unstable suite, and moves their file or
# folder PATH into FOLDER. They come from the mirror that this machine uses. Nothing is installed, and the machine's
# lists of packages stay as they are.
set -euo pipefail
folder=$1 path=$2

# shellcheck disable=SC2016 # apt expands the field.
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' 'Identifier: Packages' | sort -u | sed -n 1p)
[ -n "$mirror" ] || { echo "error: apt knows no mirror of Debian; run apt-get update first" >&2; exit 1; }

mkdir -p "$folder"
work=$(mktemp -d "$(realpath "$folder")/apt.XXXXXX")
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/lists/partial"
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror unstable main" >"$work/sources.list"
apt=(apt-get -qq -o "Dir::Etc::SourceList=$work/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State::Lists=$work/lists"
    -o "Dir::Cache=$work" -o Acquire::Languages=none)
"${apt[@]}" update --error-on=any
(cd "$work" && "${apt[@]}" download "${@:3}")
for package in "$work"/*.deb; do
    dpkg-deb --extract "$package" "$work/files"
done
mv "$work/files/$path" "$folder"
