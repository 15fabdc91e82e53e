#!/usr/bin/env bash
# Builds a package of the last release from the git history, for the Kafka tests. Prints where it is.
#
#     scripts/setup/last-release.sh rust      the guide's service
#     scripts/setup/last-release.sh python    a folder for PYTHONPATH, after scripts/sdk/python.sh build
#     scripts/setup/last-release.sh node      the file for npm install

. "$(dirname "$0")/../lib/common.sh"
. scripts/lib/examples.sh

read -r _ _ commit < <(releases | tail -n 1)
git cat-file -e "$commit" || fail "this needs a clone with the history of the last release"

# With this workspace's target folder, versions and features, cargo compiles no library again.
build_rust() {
    # The service gets another name, or it would replace today's.
    sed -i '/^default-run/d; /^rdkafka/ s/ features = \[/&"ssl", /' examples/kafka/Cargo.toml
    printf '\n[[bin]]\nname = "service-of-last-release"\npath = "src/main.rs"\n' >>examples/kafka/Cargo.toml
    cp "$root/Cargo.lock" .
    unset RUSTC_WORKSPACE_WRAPPER # released code cannot follow a newer clippy
    CARGO_TARGET_DIR=$target cargo build --quiet "${other_crates[@]}" --bin service-of-last-release
    cp "$target/debug/service-of-last-release" "$1"
}

build_python() {
    "$venv/bin/pip" install --quiet --disable-pip-version-check --no-build-isolation --no-deps --target "$1" ./sdk/python
}

build_node() { mv "$(npm pack --silent ./sdk/node)" "$1"; }

[[ ${1:-} =~ ^(rust|python|node)$ ]] || fail "expected rust, python or node, not '${1:-}'"
folder=$target/last-release/$commit/$1
if [ ! -e "$folder/built" ]; then
    rm -rf "$folder"
    mkdir -p "$folder/source"
    git archive "$commit" | tar --extract --directory="$folder/source"
    cd "$folder/source"
    "build_$1" "$folder/unfinished" >&2
    mv "$folder/unfinished" "$folder/built"
fi
say "$folder/built"
