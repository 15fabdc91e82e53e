#!/usr/bin/env bash
# Installs each file that release.sh has made outside the checkout, and runs its main job.

. "$(dirname "$0")/../lib/common.sh"
. scripts/lib/packages.sh
. scripts/lib/on-server.sh
. scripts/lib/docs.sh

version=$(project_version)
release=$packages/$version
[ -f "$release/SHA256SUMS" ] || fail "$release is missing: make release"
(cd "$release" && sha256sum --check --quiet SHA256SUMS) || fail "a file has changed since make release"

folder=$(mktemp -d)
database=release_$$
worker=
clean_up() {
    [ -z "$worker" ] || kill "$worker" 2>/dev/null || true
    worker=
    on_database postgres --command="DROP DATABASE IF EXISTS $database WITH (FORCE)" 2>/dev/null
}
trap 'clean_up; rm -rf "$folder"' EXIT

ledger() {
    on_database "$database" --tuples-only --no-align --command="SELECT string_agg(message_id, ' ' ORDER BY entry) FROM ledger"
}

wait_for_effect_of() {
    until [[ $(ledger) == *"$1"* ]]; do
        kill -0 "$worker" 2>/dev/null || fail "the worker has ended before it has processed $1"
        sleep 0.2
    done
}

# check_worker FILE COMMAND…: the example delivers evt-1, evt-2 and evt-1 again, and then must find a stored message. Its
# inbox is the inbox.sql of the release.
check_worker() {
    on_database postgres --command="CREATE DATABASE $database TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C'"
    on_database "$database" --output=/dev/null --command="SET inbox_install.schema = 'inbox'" \
        --file="$release/inbox.sql" --file="$root/examples/setup.sql"
    DATABASE_URL="postgres://$PGUSER@$PGHOST:$PGPORT/$database" timeout 120 "${@:2}" >/dev/null &
    worker=$!
    wait_for_effect_of evt-2
    on_database "$database" --output=/dev/null --command="SELECT inbox.inbox_put('billing', 'evt-3', payload_text => '{}')"
    wait_for_effect_of evt-3
    [ "$(ledger)" = "evt-1 evt-2 evt-3" ] || fail "the worker of $1 has processed: $(ledger)"
    clean_up
    say "ok $1, with inbox.sql"
}

check_crate() {
    local crate=sequential-inbox-$version
    # The files of a crate have a fixed date, so cargo would keep what it has compiled from an earlier one.
    tar --extract --touch --file="$release/$crate.crate"
    cp --recursive "$root"/examples/rust/src "$root/Cargo.lock" .
    {
        printf '[package]\nname = "released-example"\nedition = "2024"\n'
        sed -n "/^\[dependencies\]/,/^\$/ { s|../../client|$crate|; p }" "$root/examples/rust/Cargo.toml"
    } >Cargo.toml
    cargo build --quiet --target-dir "$target/released-example"
    check_worker "$crate.crate" "$target/released-example/debug/released-example"
}

# The feature `kafka` has its own files and dependencies. As in a user's new project, cargo chooses their versions.
check_kafka_guide() {
    local crate=sequential-inbox-$version
    tar --extract --touch --file="$release/$crate.crate"
    mkdir project
    cd project
    cargo init --quiet --vcs=none --name=released-guide
    page_code docs/rust.md toml | sed "s|../sequential_inbox/client|../$crate|" >>Cargo.toml
    save_page_files docs/rust.md
    cargo build --quiet --target-dir "$target/released-example"
    say "ok $crate.crate builds the Kafka service of docs/rust.md"
}

check_python() {
    local archive
    cp "$root/examples/python/worker.py" .
    for archive in "sequential_inbox-$version"{.tar.gz,-py3-none-any.whl}; do
        rm -rf venv
        make_venv venv
        venv/bin/pip install --quiet --disable-pip-version-check "$release/$archive"
        check_worker "$archive" venv/bin/python worker.py
    done
}

check_node() {
    local archive=sequential-inbox-$version.tgz
    need npm
    cp "$root"/examples/typescript/{worker.ts,package.json,tsconfig.json} .
    npm install --loglevel=error --no-audit --no-fund "$release/$archive" >/dev/null
    node_modules/.bin/tsc
    check_worker "$archive" node worker.js
}

for check in check_crate check_kafka_guide check_python check_node; do
    heading "${check#check_}"
    mkdir "$folder/$check"
    cd "$folder/$check"
    "$check"
done
cd "$root"

heading "source archive"
scripts/release/check-dist.sh "$release"
# That has removed the extension again, and the starter is tested with both editions.
scripts/install-extension.sh release

heading "spring"
scripts/sdk/spring.sh test "$release/sequential-inbox-spring-boot-starter-$version.jar"

scripts/release/check-package.sh "$release"
heading "all files of $release work"
