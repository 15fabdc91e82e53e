#!/usr/bin/env bash
# Runs checks and tests against the private Postgres of `make setup`, with the release library.
#
#     scripts/test.sh first     each implementation once: `make test`
#     scripts/test.sh second    all other tests, without repeats: `make test-more`
#     scripts/test.sh all       both tiers, with the repeats in the other edition: `make test-all`
#     scripts/test.sh PART      a shortcut while you work on one thing: quick, inbox, python, node, spring or console
#
# Each installs what it needs. The script goes on after a failure, and its last line counts all tests.

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/lib/common.sh"
load_setup
. scripts/lib/packages.sh
# shellcheck source=scripts/lib/report.sh
. scripts/lib/report.sh
# shellcheck source=scripts/lib/tiers.sh
. scripts/lib/tiers.sh

# Cargo runs one test program after the other. These wait often, so they run beside the other crates.
waiting_tests='^(kafka-consumer|rabbitmq-consumer|inbox-chaos)/'

# `make quick` leaves out these SQL tests, which take as long as all others together.
slow_sql_tests=(packing plans)

# What the tests need of the system. It is installed in one go, before anything compiles, so that a user is asked only once.
first_tools=(git javac jdbc mvn npm shellcheck venv)
second_tools=("${first_tools[@]}" chromium curl nats-server nginx openssl pgbouncer prometheus-postgres-exporter promtool rabbitmq)
! am_root || second_tools+=(sudo) # for cargo pgrx test

# Later commands select the same crates, because another selection would have other features, and be compiled again.
select_crates() {
    export CRATES="$*"
    other_crates=("$@" --all-features)
}

compile() { cargo test "${other_crates[@]}" --no-run "$@" && build_programs throwaway-cluster; }

# prepare [CARGO_OPTION…]: installs the extension, compiles the tests, and waits for all else that is being prepared.
prepare() {
    in_background installation run "building the extension" scripts/install-extension.sh release
    run "compiling the tests" compile "$@"
    export PROGRAMS_BUILT=yes
    wait_for_background --except pgrx
}

# rust_tests ONLY EXCEPT CARGO_OPTION…: see select-tests.sh.
rust_tests() {
    local except=$2
    in_tier repeats || except=${except:+$except|}$repeated_tests
    ONLY_TESTS=$1 EXCEPT_TESTS=$except cargo test "${other_crates[@]}" --no-fail-fast \
        --config="target.'cfg(unix)'.runner = ['$root/scripts/lib/select-tests.sh']" "${@:3}"
}

doctests() { suite "Rust documentation" cargo test "${other_crates[@]}" --no-fail-fast --doc; }

# conformance_tests ONLY [EXCEPT…]: a tier leaves out the repeats.
conformance_tests() {
    local except=("${@:2}") drivers
    if ! in_tier repeats; then
        mapfile -t drivers < <(cargo test --quiet "${other_crates[@]}" --test=conformance -- --list |
            sed -En 's/::[a-z_]+::with_the_extension: test$//p' | sort -u)
        except+=("$(repeated_cases "${drivers[@]}")")
    fi
    EXAMPLES_BUILD=$target/examples RUST_TEST_THREADS=$conformance_threads \
        rust_tests "$1" "$(any_of '^$' "${except[@]}")" --test=conformance
}

# conformance NAME ONLY [EXCEPT…]
conformance() { suite "$1" conformance_tests "${@:2}" "$idle_cases"; }

# conformance_at_the_end PATTERN: the cases that need an idle machine.
conformance_at_the_end() {
    wait_for_background
    suite "recovery and batch sizes" conformance_tests "$idle_cases($1)"
}

# It compiles for some minutes, so it starts first, and no other step waits for it.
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
    in_background rules suite "Rust tests of the rules" rust_tests "$rule_tests" '' --test=suite
    suite "SQL tests of inbox.sql" scripts/regress.sh regress "${slow_sql_tests[@]/#/--skip=}"
    suite "isolation tests of inbox.sql" scripts/regress.sh isolation
    run "fuzzer" "$target/debug/inbox-fuzz" --seconds=5 --install="$INBOX_SQL"
}

check_sql() {
    run "format" scripts/lint.sh format
    run "make inbox.sql has nothing to do" diff <(scripts/assemble.sh sql/standalone/installer.sql) client/inbox.sql
    run "released scripts and symbols" scripts/check/released.sh
    suite "SQL tests" scripts/regress.sh regress
    suite "isolation tests" scripts/regress.sh isolation
    INBOX_SQL=client/inbox.sql suite "SQL tests of inbox.sql" scripts/regress.sh regress
    INBOX_SQL=client/inbox.sql suite "isolation tests of inbox.sql" scripts/regress.sh isolation
}

check_docs() {
    run "SQL in the documentation" scripts/check/docs-sql.sh
    INBOX_SQL=client/inbox.sql run "SQL in the documentation, with inbox.sql" \
        scripts/check/docs-sql.sh README.md docs/{how-it-works,production,operating,repairs,without-a-client,sequences,recipes}.md
    run "reference and metrics" scripts/check/docs-reference.sh
    run "links" scripts/check/docs-links.sh
}

# The rules must hold without the ordinary path of sql/protocol/ordinary.sql.
check_general_path() {
    local general=$target/general-path.sql
    cat client/inbox.sql tests/support/general_path.sql >"$general"
    INBOX_SQL=$general suite "SQL tests of the general path" scripts/regress.sh regress
    INBOX_SQL=$general suite "isolation tests of the general path" scripts/regress.sh isolation
    in_tier repeats || return 0
    GENERAL_PATH=1 suite "Rust tests of the general path" rust_tests "$rule_tests" '' --test=suite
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

check_scripts() {
    run "lints of scripts and examples" scripts/lint.sh scripts
    suite "probes of the set-up" scripts/check/probes.sh
    suite "private copy of Postgres" scripts/check/private-copy.sh
}

check_with_tools() {
    suite "programs for older versions" scripts/check/programs.sh
    run "programs in the manual" scripts/check/docs-programs.sh
    run "alerts and exporters" scripts/check/monitoring.sh
    if is_debians_postgres; then
        run "PL/pgSQL" scripts/check/plpgsql.sh
    else
        say "skipped: plpgsql_check, which conda-forge's Postgres $PG lacks" >"$logs/plpgsql.log"
    fi
}

set_up_browser() { run "installing axe-core" scripts/setup/browser.sh; }
set_up_examples() { run "building the examples" scripts/setup/examples.sh; }
set_up_kafka() { run "installing Kafka" scripts/setup/kafka.sh; }
set_up_migration_tools() { run "installing the migration tools" scripts/setup/migration-tools.sh; }

first_tier() {
    need "${first_tools[@]}"
    in_background python prepare_package python
    in_background node run "building sdk/node" scripts/sdk/node.sh build --then check_scripts
    in_background spring prepare_package spring
    prepare "${first_programs[@]}"

    # Many tests wait often, so three groups run at once. More would slow each test down, towards its timeouts.
    in_background sql check_sql --then check_docs --then doctests
    in_background rust suite "Rust tests: rules, promises, client, fuzzer" \
        rust_tests "$first_tests" "$never_first" "${first_programs[@]}"
    conformance "conformance of the four clients" "$first_cases"
    in_background packages test_packages spring node
    test_packages python
    wait_for_background
}

second_tier() {
    need "${second_tools[@]}"
    need_newer_node
    in_background pgrx check_with_pgrx
    in_background setup set_up_examples --then set_up_migration_tools --then set_up_kafka --then set_up_browser
    prepare

    in_background sql check_general_path --then check_with_tools
    in_background packages test_packages spring python node --then run "lints of sdk/node" scripts/sdk/node.sh lint
    in_background services suite "Rust tests of the services" rust_tests "$waiting_tests" '' --tests
    # What `first_tests` names is left out, except what `never_first` takes back.
    in_background rust suite "Rust tests with tools and older releases" rust_tests "$never_first" "$waiting_tests" --tests \
        --then suite "other Rust tests" rust_tests . "$(any_of "$first_tests" "$never_first" "$waiting_tests")" --tests

    # The clients have leases of seconds, so only two groups run beside their tests, as in the first tier.
    wait_for_background --except packages rust
    conformance "conformance of the other drivers" . "$first_cases"
    conformance_at_the_end .
    check_with_pgrx_at_the_end
}

# All tests that need only Rust and PostgreSQL.
check_inbox() {
    select_crates --workspace --exclude={"$extension",sequential-inbox-{bench,console},{kafka,rabbitmq}-consumer,inbox-chaos}
    prepare
    in_background sql check_sql --then check_general_path --then check_docs
    in_background clients conformance "conformance" "$in_conformance$(cases_of rust)" --then doctests \
        --then suite "other Rust tests" rust_tests . "$(any_of "$in_suite" "$tool_tests")" --tests
    suite "Rust tests of the inbox" rust_tests "$in_suite" "$tool_tests" --tests
    conformance_at_the_end "$(cases_of rust)"
}

# check_package NAME: one of sdk/.
check_package() {
    select_crates --package=inbox-conformance --package=throwaway-cluster
    in_background package prepare_package "$1"
    prepare
    in_background package test_packages "$1"
    conformance "conformance" "$in_conformance$(cases_of "$1")"
    conformance_at_the_end "$(cases_of "$1")"
}

check_console() {
    select_crates --package=sequential-inbox-console --package=throwaway-cluster
    set_up_browser
    prepare
    suite "Rust tests" rust_tests ^sequential-inbox-console/ '' --tests
}

# Clippy compiles the crates, and a lint makes them fail. `cargo clippy` would compile all dependencies a second time.
export RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings

parts='first second all quick inbox python node spring console'
[[ $# = 1 && " $parts " == *" $1 "* ]] || fail "expected one of: $parts"
need_rust clippy
begin_report "$1"
unset TIERS
case $1 in
first) TIERS=1 first_tier ;;
second) TIERS=2 second_tier ;;
all)
    TIERS='1 repeats' first_tier
    TIERS='2 repeats' second_tier
    ;;
quick) check_quickly ;;
inbox) check_inbox ;;
python) need git venv; check_package python ;;
node) need npm; need_newer_node; check_package node ;;
spring) need javac mvn; check_package spring ;;
console) check_console ;;
esac
wait_for_background
summarize
