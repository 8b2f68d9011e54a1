#!/usr/bin/env bash
# Builds the last stage of the Dockerfile around a program that is already built. That needs no registry and no compiler.
# The libraries of a dynamically linked program are copied from this machine.
#
#   deploy/docker/assemble.sh PROGRAM            # with docker
#   deploy/docker/assemble.sh PROGRAM podman     # or another engine, with its global options
set -euo pipefail
here=$(dirname "$0")
program=${1:?usage: assemble.sh PROGRAM [ENGINE...]}
shift
image=$(sed -n 's/^  image: //p' "$here/compose.yaml")
context=$(mktemp -d)
trap 'rm -r "$context"' EXIT

install -m 755 "$program" "$context/kvstore"
mkdir "$context/data" "$context/notices"
if ! "$here/../static-notices.sh" "$context/notices"; then
    echo "warning: the licence notices need cargo and dpkg, and are left out; do not distribute this image" >&2
fi
sed -n '/^FROM scratch/,$ { s/--from=build //; p }' "$here/Dockerfile" >"$context/Dockerfile"
for library in $(ldd "$program" 2>/dev/null | grep -o '/[^ ]*'); do
    install -D "$library" "$context$library"
    echo "COPY $library $library" >>"$context/Dockerfile"
done
# Without this variable podman builds in the OCI format, which has no HEALTHCHECK.
BUILDAH_FORMAT=docker "${@:-docker}" build -q -t "$image" "$context"
