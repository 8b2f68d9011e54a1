#!/bin/sh
# deploy/debian/build.sh [FOLDER]: builds the Debian package, by default in target/, and prints its path. It holds a
# dynamically linked release build, or the build of this checkout that KVSTORE_BIN names. DEBFULLNAME and DEBEMAIL name
# its maintainer.
set -eu
umask 022
deploy=$(realpath "$(dirname "$0")/..")
out=$(realpath -m "${1:-$deploy/../target}")
arch=$(dpkg --print-architecture)
maintainer="${DEBFULLNAME:-kvstore} <${DEBEMAIL:-kvstore@example.org}>"
command -v dpkg-shlibdeps >/dev/null || { echo "error: dpkg-shlibdeps is missing: apt install dpkg-dev" >&2; exit 1; }
program=${KVSTORE_BIN:-$(
    cd "$deploy/.." && cargo build --release --locked && realpath "${CARGO_TARGET_DIR:-target}/release/kvstore"
)}
version=$("$program" version)
version=${version#kvstore }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/debian/kvstore

# put MODE PATH: standard input becomes a file of the package.
put() {
    mkdir -p "$(dirname "$root/$2")"
    cat >"$root/$2"
    chmod "$1" "$root/$2"
}

put 755 usr/bin/kvstore <"$program"
strip --remove-section=.comment "$root/usr/bin/kvstore"
put 600 etc/kvstore/kvstore.env <"$deploy/systemd/kvstore.env"
sed 's|/usr/local/bin/|/usr/bin/|' "$deploy/systemd/kvstore.service" | put 644 usr/lib/systemd/system/kvstore.service
# A new node has no tokens, so its backups must work without the file of one.
sed 's/^CLIENT_TOKEN_FILE=/#&/' "$deploy/systemd/backup.env" | put 600 etc/kvstore/backup.env
for unit in kvstore-backup.service kvstore-backup.timer; do
    put 644 usr/lib/systemd/system/$unit <"$deploy/systemd/$unit"
done
put 644 usr/lib/sysusers.d/kvstore.conf <"$deploy/systemd/kvstore.sysusers.conf"
put 644 usr/lib/tmpfiles.d/kvstore.conf <"$deploy/systemd/kvstore.tmpfiles.conf"
if (cd "$deploy" && cargo --version) >/dev/null 2>&1; then
    "$deploy/debian/notices.sh" "$root/usr/share/doc/kvstore"
else
    echo "warning: cargo cannot be run, so the notices of the linked crates are left out; do not distribute this package" >&2
    put 644 usr/share/doc/kvstore/copyright <"$deploy/../LICENSE"
fi
gzip -9n <<END | put 644 usr/share/doc/kvstore/changelog.gz
kvstore ($version) unstable; urgency=medium

  * Build of version $version. The Git history lists the changes.

 -- $maintainer  $(date -uR -d "@${SOURCE_DATE_EPOCH:-$(date +%s)}")
END
"$program" completion bash | put 644 usr/share/bash-completion/completions/kvstore
"$program" completion zsh | put 644 usr/share/zsh/vendor-completions/_kvstore
"$program" completion fish | put 644 usr/share/fish/vendor_completions.d/kvstore.fish
for script in postinst prerm postrm; do
    put 755 DEBIAN/$script <"$deploy/debian/$script"
done
printf '/etc/kvstore/%s\n' backup.env kvstore.env | put 644 DEBIAN/conffiles
(cd "$root" && find usr -type f | sort | xargs md5sum) | put 644 DEBIAN/md5sums

# dpkg-shlibdeps runs only beside a debian/control. It prints nothing for a static program.
touch "$work/debian/control"
libraries=$(cd "$work" && dpkg-shlibdeps -O "$root/usr/bin/kvstore")
libraries=${libraries#shlibs:Depends=}
[ -n "$libraries" ] || echo "warning: $program is static, and the notices do not cover the C library in it" >&2
put 644 DEBIAN/control <<END
Package: kvstore
Version: $version
Architecture: $arch
Maintainer: $maintainer
Installed-Size: $(du -sk "$root" | cut -f1)
Depends: ${libraries:+$libraries, }systemd
Section: database
Priority: optional
Description: distributed key-value store over HTTP
 Keeps several copies of each key on several machines, any of which answers
 any request. Uses io_uring where the kernel allows it, and epoll elsewhere.
END

mkdir -p "$out"
dpkg-deb --root-owner-group --build "$root" "$out" >&2
echo "$out/kvstore_${version}_$arch.deb"
