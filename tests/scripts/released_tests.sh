#!/usr/bin/env bash
# Programs written against a released library must compile and work with today's. The tests and benches of that release
# are such programs: this checks that they compile against the library of this folder, uncommitted changes included.
#
#   tests/scripts/released_tests.sh [-run] [COMMIT..]    7357970 if none is named; -run: builds and runs the tests, too
#
# Build nothing else here while they run: they start target/debug/kvstore, whoever built it last.
#
# The patches in tests/compat/corrected/COMMIT are applied first. The README beside them says which patches are allowed.
set -euo pipefail
shopt -s nullglob
cd "$(dirname "$0")/../.."

run=
if [ "${1:-}" = -run ]; then
    run=yes
    shift
fi
[ $# -gt 0 ] || set -- 7357970
if [ -n "$run" ] && [ $# -gt 1 ]; then
    echo "error: -run takes one commit, because the tests find their files in the folder tests" >&2
    exit 2
fi
commit=$1
name=kvstore-tests-$commit
place=$PWD/target/released/$commit/tests

skip() {
    printf 'skipped: %s\n' "$*" >&2
    exit 77
}

command -v git >/dev/null || skip "git is not installed"
for each in "$@"; do
    git cat-file -e "$each^{commit}" 2>/dev/null || skip "commit $each is not in this clone: git fetch --unshallow"
done

# Files get the time of now (-m): older ones would be taken for those that were compiled last.
rm -rf "$place"
mkdir -p "$place"
today=$(git -c user.name=- -c user.email=- stash create)
git archive "${today:-HEAD}" | tar -xm -C "$place"
rm -rf "$place/tests" "$place/benches"

unpack() {
    git archive "$1" tests benches | tar -xm -C "$place"
    rm -rf "$place/tests/tidy" # the house rules of that time
    for patch in tests/compat/corrected/"$1"/*.patch; do
        printf 'corrected: %s\n' "$patch"
        GIT_CEILING_DIRECTORIES=$(dirname "$place") git -C "$place" apply "$PWD/$patch"
    done
}

# Further releases become targets of the same package, so that the library is checked only once.
targets=
for other in "${@:2}"; do
    unpack "$other"
    mv "$place/tests" "$place/tests-$other"
    mv "$place/benches" "$place/benches-$other"
    for file in "$place"/{tests,benches}-"$other"/{*.rs,*/main.rs}; do
        path=${file#"$place"/} harness=true
        [[ $path != benches-* ]] || harness=false
        targets+=$(printf '\n[[test]]\nname = "%s"\npath = "%s"\nharness = %s' "${path//[\/.]/-}" "$path" "$harness")
    done
done
unpack "$commit"

# Some tests run the examples of the manual, and look for them on the pages of their own release.
if [ -n "$run" ]; then
    rm -rf "$place/docs"
    git archive "$commit" docs | tar -xm -C "$place"
fi

# The list of benches is that of the release. Under a name of its own the package shares the dependencies in target/debug.
benches='/^\[\[bench\]\]/'
paragraphs() { awk -v RS= -v ORS='\n\n' "$1"; }
{
    paragraphs "!$benches" <Cargo.toml | sed "/^\[package\]/,/^\$/s/^name = .*/name = \"$name\"/"
    git show "$commit:Cargo.toml" | paragraphs "$benches"
    printf '%s\n' "$targets"
} >"$place/Cargo.toml"
sed -i "s/^name = \"kvstore\"\$/name = \"$name\"/" "$place/Cargo.lock"

cargo() {
    CARGO_INCREMENTAL=0 CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target} \
        command cargo "$@" --locked --manifest-path "$place/Cargo.toml"
}
cargo check --test '*' --bench '*'
[ -z "$run" ] || cargo test --no-fail-fast --test '*'
