#!/usr/bin/env bash
# Runs checks and tests against the Postgres that `make setup` found, and goes on after a failure.
#
#     scripts/test.sh quick    format, lints, SQL and isolation tests: what to run after each change
#     scripts/test.sh          everything
#
# A suite that runs no test counts as a failure, and so does a failed check. The last line counts all tests.

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/lib/common.sh"
load_setup

logs=$target/test/$feature
rm -rf "$logs"
mkdir -p "$logs"

# run NAME COMMAND…: runs a check or a suite. Counts the tests that cargo, pg_regress and our own scripts report in their last
# lines.
run() {
    local name=$1 log=$logs/${1//[ \/]/-}.log status=0 ok bad
    shift
    heading "$name"
    local start=$SECONDS
    "$@" 2>&1 | tee "$log" || status=$?
    read -r ok bad < <(awk '
        /^test result: / { ok += $4; bad += $6 + $8 }
        /^#? ?All [0-9]+ tests passed/ { sub(/^# */, ""); ok += $2 }
        /^#? ?[0-9]+ of [0-9]+ tests failed/ { sub(/^# */, ""); bad += $1; ok += $3 - $1 }
        /^ok / && !/ - / { ok++ }
        /^not ok / && !/ - / { bad++ }
        END { print ok + 0, bad + 0 }' "$log")
    [ "$status" = 0 ] || [ "$bad" != 0 ] || bad=1
    if [ "${must_test:-no}" = yes ] && [ $((ok + bad)) = 0 ]; then
        say "no test has run" | tee -a "$log"
        bad=1
    fi
    say "$ok $bad" >>"$logs/counts"
    [ "$bad" = 0 ] || { say "FAILED: $name" && tail -n 20 "$log" | sed 's/^/    /'; } >>"$logs/problems"
    say "$name: $((SECONDS - start)) s"
}

# suite NAME COMMAND…: the same, but it must run a test.
suite() { must_test=yes run "$@"; }

# `cargo pgrx test` needs the cargo-pgrx of the same version as the library.
install_cargo_pgrx() {
    wanted=$(sed -n 's/^pgrx *= *"=\([0-9.]*\)".*/\1/p' Cargo.toml)
    [ "$(cargo pgrx --version 2>/dev/null)" != "cargo-pgrx $wanted" ] || return 0
    # The default features are only for downloading Postgres. In a folder of its own, it is compiled together with the tests.
    env -u RUSTC_WORKSPACE_WRAPPER CARGO_PROFILE_DEV_DEBUG=false cargo install --locked --debug --no-default-features \
        cargo-pgrx --version "=$wanted" --root "$target/tools" --target-dir "$target/cargo-pgrx"
}

# It installs a library with its tests in it, so the plain one is installed after it.
pgrx_test() (
    mkdir -p "$PGRX_HOME"
    grep -qsxF "$feature = \"$PG_CONFIG\"" "$PGRX_HOME/config.toml" || cargo pgrx init --no-run "--$feature=$PG_CONFIG"
    data=$(mktemp -d /var/tmp/pgrx-XXXXXX)
    trap 'rm -rf "$data"' EXIT
    arguments=(--pgdata "$data")
    if am_root; then
        chown postgres "$data"
        arguments+=(--runas postgres)
    elif [ "$install_with_sudo" = yes ]; then
        arguments+=(--runas "$(id -un)")
    fi
    USER=$(id -un) cargo pgrx test "$feature" "${arguments[@]}"
)

# Everything that needs no Rust test.
other_checks() {
    suite "SQL tests" scripts/regress.sh regress
    suite "isolation tests" scripts/regress.sh isolation
    run "lints of scripts and examples" scripts/lint.sh scripts
    [ "$1" = all ] || return 0
    INBOX_SQL=client/inbox.sql suite "SQL tests of inbox.sql" scripts/regress.sh regress
    INBOX_SQL=client/inbox.sql suite "isolation tests of inbox.sql" scripts/regress.sh isolation
    suite "examples" scripts/examples.sh
    suite "package for Python" scripts/sdk/python.sh test
    suite "package for Node" scripts/sdk/node.sh test
    suite "package for Spring" scripts/sdk/spring.sh test
    suite "programs for older versions" scripts/check/programs.sh
    scripts/assemble.sh sql/standalone/installer.sql >"$logs/inbox.sql"
    run "make inbox.sql has nothing to do" diff "$logs/inbox.sql" client/inbox.sql
    run "released scripts and symbols" scripts/check/released.sh
    if [ "$PG" = "$default_major" ] || has_debian_server "$PG"; then
        run "PL/pgSQL" scripts/check/plpgsql.sh
    else
        say "skipped: plpgsql_check, which conda-forge's Postgres $PG lacks" >"$logs/plpgsql.log"
    fi
    run "SQL in the documentation" scripts/check/docs-sql.sh
    run "README, then tutorial" scripts/check/docs-sql.sh README.md+docs/tutorial.md
    INBOX_SQL=client/inbox.sql run "the same with inbox.sql" scripts/check/docs-sql.sh README.md+docs/tutorial.md docs/{sequences,failures,operating,outage,recipes}.md
    run "programs in the README" scripts/check/docs-programs.sh
    run "reference and metrics" scripts/check/docs-reference.sh
    run "alerts and exporters" scripts/check/monitoring.sh
    run "links" scripts/check/docs-links.sh
}

run "format" scripts/lint.sh format
if [ "${1:-}" = quick ]; then
    run "lints" scripts/lint.sh clippy
    run "installation" scripts/install-extension.sh dev
    other_checks quick
else
    # Clippy compiles the crates for the tests, and a lint makes them fail. `cargo clippy` would compile all dependencies
    # a second time.
    export RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings
    # Ctrl-C does not reach commands in the background.
    trap 'kill 0' INT
    {
        run "PgBouncer and RabbitMQ" scripts/setup/brokers.sh
        run "Kafka" scripts/setup/kafka.sh
        run "Spring" scripts/sdk/spring.sh build
        run "Chromium" scripts/setup/browser.sh
        run "migration tools" scripts/setup/migration-tools.sh
        run "cargo-pgrx" install_cargo_pgrx
    } &>"$logs/setup.txt" &
    run "compiling the tests" cargo test "${other_crates[@]}" --no-run
    wait
    cat "$logs/setup.txt"
    suite "cargo pgrx test" pgrx_test
    run "installation" scripts/install-extension.sh dev
    # All of them wait often, so they run at the same time.
    other_checks all &>"$logs/other.txt" &
    suite "chaos and fuzzer" cargo test "${other_crates[@]}" --no-fail-fast --test chaos --test fuzz &>"$logs/chaos.txt" &
    suite "Rust tests" cargo test "${other_crates[@]}" --exclude inbox-chaos --exclude inbox-fuzz --no-fail-fast
    wait
    cat "$logs/chaos.txt" "$logs/other.txt"
fi

heading "Postgres $PG"
cat "$logs/problems" 2>/dev/null || true
grep -hs '^skipped: ' "$logs"/*.log || true
read -r passed failed < <(awk '{ ok += $1; bad += $2 } END { print ok, bad }' "$logs/counts")
say "$passed passed, $failed failed"
[ "$failed" = 0 ]
