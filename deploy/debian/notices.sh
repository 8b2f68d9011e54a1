#!/bin/sh
# deploy/debian/notices.sh FOLDER: writes the licence notices of the program into FOLDER. `copyright` has kvstore's own
# licence and lists the crates that are linked on this architecture; `third-party-notices.gz` has their licence files.
set -eu
export LC_ALL=C
mkdir -p "$1"
out=$(realpath "$1")
cd "$(dirname "$0")/../.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/seen"

# Build scripts, procedural macros and the dependencies of tests are not linked, and so are left out.
cargo tree --locked --edges normal,no-proc-macro --prefix none --format '{p}' >"$work/tree"
cargo metadata --locked --format-version 1 --filter-platform "$(rustc -vV | sed -n 's/^host: //p')" >"$work/metadata"
perl -MJSON::PP -CO -e '
    for (@{decode_json(<STDIN>)->{packages}}) {
        next unless $_->{source};
        print join("|", "$_->{name} v$_->{version}", @$_{qw(license repository manifest_path)}, "@{$_->{authors}}"), "\n";
    }' <"$work/metadata" >"$work/all"
awk -F '[ |]' 'NR == FNR { linked[$1, $2]; next } ($1, $2) in linked' "$work/tree" "$work/all" | sort >"$work/crates"

# licence_files FOLDER: lists the licence files of a crate, including those of code that it bundles. glommio bundles
# liburing, which is offered under the MIT licence (its LICENSE) or the LGPL (its COPYING); kvstore takes the former.
licence_files() {
    (cd "$1" && find . -type f -printf '%P\n') |
        grep -iE '(^|/)((un)?licen[cs]e|copying|copyright|notice)[^/]*$' |
        grep -vE '\.rs$|^liburing/(COPYING|debian/)' | sort
}

# notice TITLE FILE: prints a licence file, or a reference if the same text has been printed before.
notice() {
    seen=$work/seen/$(sha256sum <"$2" | cut -c1-64)
    if [ -e "$seen" ]; then
        printf '\n---- %s: the same text as %s\n' "$1" "$(cat "$seen")"
    else
        echo "$1" >"$seen"
        printf '\n---- %s\n\n' "$1"
        cat "$2"
    fi
}

while IFS='|' read -r crate licence repository manifest authors; do
    folder=$(dirname "$manifest")
    printf '\n==== %s\nLicence: %s\nAuthors: %s\nSource: %s\n' \
        "$crate" "$licence" "${authors:-not named}" "${repository:-not named}"
    licence_files "$folder" >"$work/files"
    if ! grep -qv / "$work/files"; then
        case $licence in
        MIT | "MIT OR "* | *" OR MIT")
            printf '\nThe crate has no licence file. These are its opening comment, if any, and the MIT licence:\n\n'
            sed -n '1,/^$/p' "$folder/src/lib.rs" | sed -n '/^\/\/!/q; s|^// \?||p'
            sed -n '/^Permission/,$p' LICENSE
            ;;
        *)
            echo "error: $crate has no licence file, and there is no standard text for \"$licence\"" >&2
            exit 1
            ;;
        esac
    fi
    while read -r file; do
        notice "$crate, $file" "$folder/$file"
    done <"$work/files"
done <"$work/crates" >"$work/notices"
gzip -9n <"$work/notices" >"$out/third-party-notices.gz"

standard=$(rustc --print sysroot)/share/doc/rust/COPYRIGHT-library.html
if [ -f "$standard" ]; then
    gzip -9n <"$standard" >"$out/rust-standard-library.html.gz"
else
    echo "warning: $standard is missing, so the notices of the Rust standard library are left out" >&2
fi

cat LICENSE - >"$out/copyright" <<END

The program contains the Rust standard library (MIT OR Apache-2.0, copyright
The Rust Project Developers) and the crates below. Their notices are in this
directory; third-party-notices.gz also says where to get each crate's source.
On Debian, the Apache License is in /usr/share/common-licenses/Apache-2.0.

$(awk -F '|' '{ printf "%-32s %s\n", $1, $2 }' "$work/crates")
END
