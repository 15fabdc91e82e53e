#!/usr/bin/env bash
# Runs checks and tests against the Postgres that `make setup` found, with the release library.
#
#     scripts/test.sh          everything
#     scripts/test.sh PART     inbox, python, node, spring, console, services or tools
#
# Each part installs what it needs. The script goes on after a failure, and its last line counts all tests.

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/lib/common.sh"
load_setup
# shellcheck source=scripts/lib/report.sh
. scripts/lib/report.sh

# A new crate or test runs in the part `inbox` unless one of these lists names it.
console_crates=(sequential-inbox-console)
service_crates=(kafka-consumer rabbitmq-consumer inbox-chaos sequential-inbox-bench)
tool_tests=(install::tools:: through_pgbouncer)

# The modules of tests/suite that are about the rules for messages, and not about their cost.
rule_tests=(faults:: order:: streams:: stored::collations:: stored::ended:: stored::loss:: stored::retried::)

# A test of the conformance suite runs in the part `services` unless one of these lists names it.
inbox_cases=(rust_or_yours:: rules::)
python_cases=(psycopg:: asyncio:: django:: sqlalchemy:: sqlalchemy_sync:: a_psycopg_worker)
node_cases=(typescript)
spring_cases=(spring)

# prepare CARGO_OPTION…: installs the extension, and compiles these crates. Later commands select the same ones, because
# another selection would have other features, and be compiled again.
prepare() {
    export CRATES="$*"
    other_crates=("$@" --all-features)
    in_background installation run "installation" scripts/install-extension.sh release
    run "compiling the tests" cargo test "${other_crates[@]}" --no-run
    wait_for_background
}

prepare_inbox_crates() {
    local excluded=("$extension" "${console_crates[@]}" "${service_crates[@]}")
    prepare --workspace "${excluded[@]/#/--exclude=}"
}

rust_tests() { suite "Rust tests" cargo test "${other_crates[@]}" --no-fail-fast "$@"; }

conformance() {
    EXAMPLES_BUILD=$target/examples suite "conformance" cargo test "${other_crates[@]}" --test conformance -- "$@"
}

# `cargo pgrx test` needs the cargo-pgrx of the same version as the library.
install_cargo_pgrx() {
    wanted=$(sed -n 's/^pgrx *= *"=\([0-9.]*\)".*/\1/p' Cargo.toml)
    [ "$(cargo pgrx --version 2>/dev/null)" != "cargo-pgrx $wanted" ] || return 0
    # The default features are only for downloading Postgres. In a folder of its own, it does not hold up other builds.
    env -u RUSTC_WORKSPACE_WRAPPER CARGO_PROFILE_DEV_DEBUG=false nice cargo install --locked --debug --no-default-features \
        cargo-pgrx --version "=$wanted" --root "$target/tools" --target-dir "$target/cargo-pgrx"
}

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

# It installs a library with its tests in it, so it runs last, and the release library is installed again.
check_with_pgrx() {
    suite "cargo pgrx test" pgrx_test
    run "installation" scripts/install-extension.sh release
}

check_sql() {
    run "format" scripts/lint.sh format
    suite "SQL tests" scripts/regress.sh regress
    suite "isolation tests" scripts/regress.sh isolation
    INBOX_SQL=client/inbox.sql suite "SQL tests of inbox.sql" scripts/regress.sh regress
    INBOX_SQL=client/inbox.sql suite "isolation tests of inbox.sql" scripts/regress.sh isolation
    check_general_path
    run "make inbox.sql has nothing to do" diff <(scripts/assemble.sh sql/standalone/installer.sql) client/inbox.sql
    run "released scripts and symbols" scripts/check/released.sh
    run "SQL in the documentation" scripts/check/docs-sql.sh
    run "README, then tutorial" scripts/check/docs-sql.sh README.md+docs/tutorial.md
    INBOX_SQL=client/inbox.sql run "the same with inbox.sql" \
        scripts/check/docs-sql.sh README.md+docs/tutorial.md docs/{sequences,failures,operating,recipes}.md
    run "reference and metrics" scripts/check/docs-reference.sh
    run "links" scripts/check/docs-links.sh
}

# The rules must hold without the ordinary path of sql/protocol/ordinary.sql.
check_general_path() {
    local general=$target/general-path.sql
    cat client/inbox.sql tests/support/general_path.sql >"$general"
    INBOX_SQL=$general suite "SQL tests of the general path" scripts/regress.sh regress
    INBOX_SQL=$general suite "isolation tests of the general path" scripts/regress.sh isolation
    GENERAL_PATH=1 suite "Rust tests of the general path" \
        cargo test "${other_crates[@]}" --test suite -- "${rule_tests[@]}"
}

# check_package NAME: one of sdk/.
check_package() {
    run "building sdk/$1" "scripts/sdk/$1.sh" build
    run "lints of sdk/$1" "scripts/sdk/$1.sh" lint
    suite "sdk/$1" "scripts/sdk/$1.sh" test
}

check_with_tools() {
    run "lints of scripts and examples" scripts/lint.sh scripts
    suite "programs for older versions" scripts/check/programs.sh
    run "programs in the manual" scripts/check/docs-programs.sh
    run "alerts and exporters" scripts/check/monitoring.sh
    if [ "$PG" = "$default_major" ] || has_debian_server "$PG"; then
        run "PL/pgSQL" scripts/check/plpgsql.sh
    else
        say "skipped: plpgsql_check, which conda-forge's Postgres $PG lacks" >"$logs/plpgsql.log"
    fi
}

set_up_brokers() { run "PgBouncer and RabbitMQ" scripts/setup/brokers.sh; }
set_up_browser() { run "Chromium and nginx" scripts/setup/browser.sh; }

set_up_everything() {
    set_up_brokers
    set_up_browser
    run "Kafka" scripts/setup/kafka.sh
    run "migration tools" scripts/setup/migration-tools.sh
}

check_other_languages() {
    check_package python
    check_package node
    check_package spring
    suite "conformance" scripts/examples.sh
}

check_sql_and_tools() {
    check_sql
    check_with_tools
}

# Clippy compiles the crates, and a lint makes them fail. `cargo clippy` would compile all dependencies a second time.
export RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings

case ${1:-all} in
inbox)
    prepare_inbox_crates
    in_background sql check_sql
    rust_tests -- "${tool_tests[@]/#/--skip=}"
    conformance "${inbox_cases[@]}"
    ;;
python | node | spring)
    prepare --package=inbox-conformance --package=throwaway-cluster
    check_package "$1"
    cases="$1_cases[@]"
    conformance "${!cases}"
    ;;
console)
    in_background setup set_up_browser
    prepare "${console_crates[@]/#/--package=}"
    rust_tests
    ;;
services)
    in_background setup set_up_brokers
    prepare "${service_crates[@]/#/--package=}" --package=inbox-conformance
    rust_tests
    others=("${inbox_cases[@]}" "${python_cases[@]}" "${node_cases[@]}" "${spring_cases[@]}")
    suite "conformance" scripts/examples.sh "${others[@]/#/--skip=}"
    ;;
tools)
    in_background setup set_up_brokers
    prepare_inbox_crates
    in_background cargo-pgrx run "cargo-pgrx" install_cargo_pgrx
    rust_tests -- "${tool_tests[@]}"
    check_with_tools
    wait_for_background
    check_with_pgrx
    ;;
all)
    in_background setup set_up_everything
    prepare --workspace --exclude="$extension"
    # All of them wait often, so they run at the same time.
    in_background cargo-pgrx run "cargo-pgrx" install_cargo_pgrx
    in_background sql check_sql_and_tools
    in_background languages check_other_languages
    in_background chaos suite "chaos and fuzzer" cargo test "${other_crates[@]}" --no-fail-fast --test chaos --test fuzz
    rust_tests --exclude=inbox-chaos --exclude=inbox-fuzz
    wait_for_background
    check_with_pgrx
    ;;
*) fail "expected inbox, python, node, spring, console, services or tools, not '$1'" ;;
esac
wait_for_background
summarize
