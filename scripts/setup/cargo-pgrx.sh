#!/usr/bin/env bash
# Builds cargo-pgrx into target/tools, unless the one in the PATH is of the library's series, such as 0.20.

. "$(dirname "$0")/../lib/common.sh"

folder=$target/cargo-pgrx

# copy_source SERIES: puts the source of the newest cargo-pgrx into $folder/source, but not its lock file. That names a release
# of webpki-roots which not every registry has, and `cargo install` has no option to ignore it.
copy_source() {
    rm -rf "$folder"/{download,source}
    mkdir -p "$folder/download"
    printf '%s\n' 'package = { name = "download", edition = "2024" }' 'lib.path = "none.rs"' 'workspace = {}' \
        "dependencies.cargo-pgrx = { version = \"~$1\", default-features = false }" >"$folder/download/Cargo.toml"
    cargo vendor --quiet --manifest-path="$folder/download/Cargo.toml" "$folder/download/crates" >/dev/null
    mv "$folder/download/crates/cargo-pgrx" "$folder/source"
    rm -r "$folder/download"
    rm "$folder/source/Cargo.lock"
    say '[workspace]' >>"$folder/source/Cargo.toml"
}

series=$(sed -n 's/^pgrx *= *"=\([0-9]*\.[0-9]*\).*/\1/p' Cargo.toml)
[[ $(cargo pgrx --version 2>/dev/null) != "cargo-pgrx $series".* ]] || exit 0
copy_source "$series"
# Its default features are only for downloading Postgres. Our wrapper of rustc would demand `make setup`.
RUSTC_WRAPPER='' RUSTC_WORKSPACE_WRAPPER='' CARGO_PROFILE_DEV_DEBUG=false cargo install --force --debug \
    --no-default-features --path "$folder/source" --root "$target/tools" --target-dir "$folder"
