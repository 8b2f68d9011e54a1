#!/bin/sh
# deploy/release.sh FOLDER [TAG]: builds the files of a release for this machine's architecture: an archive with the
# static program, the source of the C library in it, and the Debian package. It refuses a TAG, such as v0.12.0, that is
# not the version in Cargo.toml.
set -eu
out=$(realpath -m "${1:?usage: deploy/release.sh FOLDER [TAG]}")
cd "$(dirname "$0")/.."
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
if [ "${2:-v$version}" != "v$version" ]; then
    echo "error: the tag is $2, but Cargo.toml has version $version" >&2
    exit 1
fi
name=kvstore-$version-$(uname -m)-linux
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# The LGPL requires that the source of glibc is offered beside a program that contains it.
glibc=$(dpkg-query --show --showformat '${Version}' "libc6-dev:$(dpkg --print-architecture)")
if ! (cd "$work" && apt-get download "glibc-source=$glibc" >&2); then
    echo "error: cannot download the source of glibc $glibc: apt update && apt install libc6-dev" >&2
    exit 1
fi

program=$(deploy/static.sh)
install -D --strip "$program" "$work/$name/kvstore"
KVSTORE_BIN=$work/$name/kvstore .ci/smoke >&2
deploy/static-notices.sh "$work/$name"
mkdir -p "$out"
tar -C "$work" --owner=0 --group=0 -czf "$out/$name.tar.gz" "$name"
echo "$out/$name.tar.gz"
deploy/debian/build.sh "$out"
source=$out/glibc-source-$(uname -m).deb
mv "$work"/glibc-source_*.deb "$source"
echo "$source"
