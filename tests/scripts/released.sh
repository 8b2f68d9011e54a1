#!/usr/bin/env bash
# Builds the program of a released commit, once, and prints its path.
#
#   tests/scripts/released.sh [COMMIT]      the previous release if none is named
#
# Where that commit cannot be had it says "skipped: why", with exit code 77.
set -euo pipefail
cd "$(dirname "$0")/../.."

commit=${1:-$(sed -n 's/^const PREVIOUS_RELEASE: .*"\(.*\)";$/\1/p' tests/compat/rolling.rs)}
place=$PWD/target/released/$commit
program=$place/kvstore
name=kvstore-$commit

skip() {
    printf 'skipped: %s\n' "$*" >&2
    exit 77
}

if [ ! -x "$program" ]; then
    command -v git >/dev/null || skip "git is not installed"
    git cat-file -e "$commit^{commit}" 2>/dev/null || skip "commit $commit is not in this clone: git fetch --unshallow"

    source=$place/source
    git worktree remove --force "$source" 2>/dev/null || true # left behind by a build that was interrupted
    trap 'git worktree remove --force "$source"' EXIT
    git worktree add --quiet --detach --force "$source" "$commit"

    # Under a name of its own the package shares the dependencies in target/debug, and replaces nothing there.
    sed -i -e '/^default-run/d' -e "/^\[package\]/,/^\$/s/^name = .*/name = \"$name\"/" \
        -e "/^\[\[bin\]\]/,/^\$/s/^name = .*/name = \"$name\"/" "$source/Cargo.toml"
    sed -i "s/^name = \"kvstore\"\$/name = \"$name\"/" "$source/Cargo.lock"
    # It gets today's profiles, with which those dependencies were built.
    paragraphs() { awk -v RS= -v ORS='\n\n' "$@"; }
    profiles='/(^|\n)\[profile\./'
    manifest=$(paragraphs "!$profiles" "$source/Cargo.toml" && paragraphs "$profiles" Cargo.toml)
    printf '%s\n' "$manifest" >"$source/Cargo.toml"
    CARGO_INCREMENTAL=0 CARGO_TARGET_DIR=$PWD/target \
        cargo build --locked --manifest-path "$source/Cargo.toml" --bin "$name" >&2
    mv "target/debug/$name" "$program"
fi
printf '%s\n' "$program"
