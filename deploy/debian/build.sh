#!/bin/sh
# deploy/debian/build.sh [FOLDER]: builds the Debian package, by default in target/, and prints its path. It holds the
# static program, or the one that KVSTORE_BIN names. DEBFULLNAME and DEBEMAIL name its maintainer.
set -eu
umask 022
deploy=$(realpath "$(dirname "$0")/..")
out=$(realpath -m "${1:-$deploy/../target}")
arch=$(dpkg --print-architecture)
program=${KVSTORE_BIN:-$("$deploy/static.sh")}
version=$("$program" version)
version=${version#kvstore }
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
chmod 755 "$root"

# put MODE PATH: standard input becomes a file of the package.
put() {
    mkdir -p "$(dirname "$root/$2")"
    cat >"$root/$2"
    chmod "$1" "$root/$2"
}

put 755 usr/bin/kvstore <"$program"
strip --strip-debug "$root/usr/bin/kvstore"
put 600 etc/kvstore/kvstore.env <"$deploy/systemd/kvstore.env"
sed 's|/usr/local/bin/|/usr/bin/|' "$deploy/systemd/kvstore.service" | put 644 usr/lib/systemd/system/kvstore.service
put 644 usr/lib/sysusers.d/kvstore.conf <"$deploy/systemd/kvstore.sysusers.conf"
put 644 usr/lib/tmpfiles.d/kvstore.conf <"$deploy/systemd/kvstore.tmpfiles.conf"
put 644 usr/share/doc/kvstore/copyright <"$deploy/../LICENSE"
"$program" completion bash | put 644 usr/share/bash-completion/completions/kvstore
"$program" completion zsh | put 644 usr/share/zsh/vendor-completions/_kvstore
"$program" completion fish | put 644 usr/share/fish/vendor_completions.d/kvstore.fish
for script in postinst prerm; do
    put 755 DEBIAN/$script <"$deploy/debian/$script"
done
echo /etc/kvstore/kvstore.env | put 644 DEBIAN/conffiles
put 644 DEBIAN/control <<END
Package: kvstore
Version: $version
Architecture: $arch
Maintainer: ${DEBFULLNAME:-kvstore} <${DEBEMAIL:-root@localhost}>
Installed-Size: $(du -sk "$root" | cut -f1)
Depends: systemd
Section: database
Priority: optional
Description: distributed key-value store over HTTP
 Keeps several copies of each key on several machines, any of which answers
 any request. Needs Linux 5.8 or newer with io_uring.
END

mkdir -p "$out"
dpkg-deb --root-owner-group --build "$root" "$out" >&2
echo "$out/kvstore_${version}_$arch.deb"
