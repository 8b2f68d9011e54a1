#!/bin/sh
# deploy/static-notices.sh FOLDER: writes the licence notices of a static program that was built on this machine, which
# must run Debian or Ubuntu. They are those of the package, and those of the C library.
set -eu
out=${1:?usage: deploy/static-notices.sh FOLDER}
glibc=$(dpkg-query --show --showformat '${Version}' "libc6-dev:$(dpkg --print-architecture)")
system=$(sed -n 's/^PRETTY_NAME="\(.*\)"$/\1/p' /etc/os-release)

"$(dirname "$0")/debian/notices.sh" "$out"
cp /usr/share/doc/libc6/copyright "$out/copyright.glibc"
cp /usr/share/common-licenses/LGPL-2.1 /usr/share/common-licenses/Apache-2.0 "$out/"
cat >"$out/README.glibc" <<END
This program contains the GNU C Library, under the terms in LGPL-2.1 and
copyright.glibc.

Version: $glibc, from $system

Its source, with the distribution's patches and build rules, is the package
glibc-source of that version. A release of kvstore has it beside the archive,
as glibc-source-$(uname -m).deb. "dpkg-deb -x FILE FOLDER" unpacks it.

To relink kvstore with a modified library:

1. Build the library and install it, with its libc.a, in place of libc6-dev.
   A container is a safe place for that.
2. Get the source of the version that "kvstore version" prints.
3. Run deploy/static.sh there. It prints the path of the new program. Run
   "cargo clean" before a further build, because Cargo does not notice that
   the library has changed.
END
