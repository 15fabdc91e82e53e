#!/usr/bin/env bash
# Runs checks and tests against the Postgres that `make setup` found, with the release library.
#
#     scripts/test.sh          everything
#     scripts/test.sh PART     quick, inbox, python, node, spring, console, services or tools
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

# Cargo runs one test program after the other. These two groups take longest, so they run beside the other crates.
suite_crate=sequential-inbox-tests
waiting_crates='kafka-consumer|rabbitmq-consumer|inbox-chaos'

# `make quick` leaves out these SQL tests, which take as long as all others together.
slow_sql_tests=(packing plans)

# The modules of tests/suite that are about the rules for messages, and not about their cost.
rule_tests=(faults:: order:: streams:: stored::collations:: stored::ended:: stored::loss:: stored::retried::)

# A test of the conformance suite runs in the part `services` unless one of these lists names it.
inbox_cases=(rust_or_yours:: rules::)
python_cases=(psycopg:: asyncio:: django:: sqlalchemy:: sqlalchemy_sync:: a_psycopg_worker)
node_cases=(typescript)
spring_cases=(spring)

# Later commands select the same crates, because another selection would have other features, and be compiled again.
select_crates() {
    export CRATES="$*"
    other_crates=("$@" --all-features)
}

# prepare CARGO_OPTION…: installs the extension, compiles these crates, and waits for all else that is being prepared.
prepare() {
    select_crates "$@"
    in_background installation run "installation" scripts/install-extension.sh release
    run "compiling the tests" cargo test "${other_crates[@]}" --no-run
    export PROGRAMS_BUILT=yes
    wait_for_background --except pgrx
}

prepare_inbox_crates() {
    local excluded=("$extension" "${console_crates[@]}" "${service_crates[@]}")
    prepare --workspace "${excluded[@]/#/--exclude=}"
}

# rust_tests NAME PATTERN OPTION…: runs the tests of the crates whose names match.
rust_tests() {
    suite "$1" cargo test "${other_crates[@]}" --no-fail-fast \
        --config="target.'cfg(unix)'.runner = ['$root/scripts/lib/test-if-crate.sh', '$2']" "${@:3}"
}

conformance_tests() {
    EXAMPLES_BUILD=$target/examples RUST_TEST_THREADS=$conformance_threads \
        cargo test "${other_crates[@]}" --test conformance -- "$@"
}

conformance() { suite "conformance" conformance_tests --skip=needs_cpu:: "$@"; }

# A consumer only catches up, and its batches only grow, if the machine has time to spare. So these run by themselves.
conformance_at_the_end() {
    wait_for_background
    suite "recovery and batch sizes" conformance_tests "${@/#/needs_cpu::}"
}

# It compiles for about ten minutes of CPU time, so it starts first, and no other step waits for it.
check_with_pgrx() {
    run "compiling for cargo pgrx test" scripts/check/pgrx.sh build
    if scripts/check/pgrx.sh has-copy; then suite "cargo pgrx test" scripts/check/pgrx.sh test; fi
}

# Without its own copy of Postgres, it replaces the library that all other tests use.
check_with_pgrx_at_the_end() {
    wait_for_background
    scripts/check/pgrx.sh has-copy || suite "cargo pgrx test" scripts/check/pgrx.sh test
}

check_quickly() {
    export INBOX_SQL=$root/client/inbox.sql
    select_crates --package={"$suite_crate",inbox-fuzz,throwaway-cluster}
    run "compiling the programs" build_programs throwaway-cluster inbox-fuzz
    export PROGRAMS_BUILT=yes
    in_background rules rust_tests "Rust tests of the rules" "$suite_crate" --test suite -- "${rule_tests[@]}"
    suite "SQL tests of inbox.sql" scripts/regress.sh regress "${slow_sql_tests[@]/#/--skip=}"
    suite "isolation tests of inbox.sql" scripts/regress.sh isolation
    run "fuzzer" "$target/debug/inbox-fuzz" --seconds=5 --install="$INBOX_SQL"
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
    GENERAL_PATH=1 rust_tests "Rust tests of the general path" "$suite_crate" --test suite -- "${rule_tests[@]}"
}

# prepare_package NAME: one of sdk/. Its lints install tools that its tests should not see half installed.
prepare_package() {
    run "building sdk/$1" "scripts/sdk/$1.sh" build
    run "lints of sdk/$1" "scripts/sdk/$1.sh" lint
}

test_packages() {
    local name
    for name; do
        suite "sdk/$name" "scripts/sdk/$name.sh" test
    done
}

lint_scripts() { run "lints of scripts and examples" scripts/lint.sh scripts; }

check_with_tools() {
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
set_up_kafka() { run "Kafka" scripts/setup/kafka.sh; }
set_up_migration_tools() { run "migration tools" scripts/setup/migration-tools.sh; }

# Clippy compiles the crates, and a lint makes them fail. `cargo clippy` would compile all dependencies a second time.
export RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings

case ${1:-all} in
quick) check_quickly ;;
inbox)
    prepare_inbox_crates
    in_background sql check_sql
    in_background clients conformance "${inbox_cases[@]}" \
        --then rust_tests "other Rust tests" "!($suite_crate)" -- "${tool_tests[@]/#/--skip=}"
    rust_tests "Rust tests of the inbox" "$suite_crate" --tests -- "${tool_tests[@]/#/--skip=}"
    conformance_at_the_end "${inbox_cases[@]}"
    ;;
python | node | spring)
    in_background package prepare_package "$1"
    prepare --package=inbox-conformance --package=throwaway-cluster
    in_background package test_packages "$1"
    cases="$1_cases[@]"
    conformance "${!cases}"
    conformance_at_the_end "${!cases}"
    ;;
console)
    in_background setup set_up_browser
    prepare "${console_crates[@]/#/--package=}"
    rust_tests "Rust tests" '*'
    ;;
services)
    in_background setup set_up_brokers
    prepare "${service_crates[@]/#/--package=}" --package=inbox-conformance
    rust_tests "Rust tests" '*'
    others=("${inbox_cases[@]}" "${python_cases[@]}" "${node_cases[@]}" "${spring_cases[@]}")
    suite "conformance" scripts/examples.sh "${others[@]/#/--skip=}"
    ;;
tools)
    in_background pgrx check_with_pgrx
    in_background setup set_up_brokers --then lint_scripts
    prepare_inbox_crates
    rust_tests "Rust tests" '*' -- "${tool_tests[@]}"
    check_with_tools
    check_with_pgrx_at_the_end
    ;;
all)
    # Steps that share a folder run in turn: Python's environment, oxlint, and Maven's repository.
    in_background pgrx check_with_pgrx
    in_background setup set_up_brokers --then set_up_browser
    in_background python prepare_package python --then set_up_migration_tools
    in_background node prepare_package node --then lint_scripts
    in_background spring prepare_package spring --then set_up_kafka
    prepare --workspace --exclude="$extension"

    # Many tests wait often, so four groups run at once. More would slow each test down, towards its timeouts.
    in_background sql check_sql --then check_with_tools
    in_background packages test_packages spring python node
    in_background services rust_tests "Rust tests of the services" "@($waiting_crates)" --tests \
        --then rust_tests "other Rust tests" "!($suite_crate|$waiting_crates)"
    rust_tests "Rust tests of the inbox" "$suite_crate" --tests

    # The clients have leases of seconds, and their tests keep two cores busy by themselves.
    wait_for_background --except packages
    suite "conformance" scripts/examples.sh --skip=needs_cpu::
    conformance_at_the_end ''
    check_with_pgrx_at_the_end
    ;;
*) fail "expected quick, inbox, python, node, spring, console, services or tools, not '$1'" ;;
esac
wait_for_background
summarize
