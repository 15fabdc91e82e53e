# Sourced by scripts/test.sh: says which Rust test runs in which tier. Each list has regular expressions for the full
# names of select-tests.sh. A test that no list names runs in the second tier, `make test-more`.
# shellcheck shell=bash
# shellcheck disable=SC2034 # scripts/test.sh uses these variables

# any_of PATTERN…: prints a pattern that matches what one of them matches.
any_of() (
    IFS='|'
    say "($*)"
)

suite_crate=sequential-inbox-tests
in_suite=^$suite_crate/suite/
in_conformance=^inbox-conformance/conformance/

# The modules of tests/suite that are about the rules for messages, and not about their cost.
rule_tests=$in_suite$(any_of faults order streams retention::streams stored::{collations,ended,loss,order,retried})::

# The first tier compiles only the libraries and these test programs, so its lists name each program in full.
first_programs=(--lib --test=suite --test=fuzz --test=conformance)
first_tests=$(any_of \
    "$rule_tests" \
    "$in_suite$(any_of compiled_take guard layers packaging promises)::" \
    "$in_suite.*::from_the_last_release$" \
    '^sequential-inbox/(sequential_inbox_client|suite)/' \
    '^inbox-fuzz/fuzz/(.*_keeps_its_guarantees|both_editions_.*)$')

# These are in the second tier, also if the list above names them.
tool_tests=$(any_of /install::tools:: through_pgbouncer)
never_first=$(any_of "$tool_tests" '::from_older_releases$')

# The modules of the conformance suite for each client, mostly one for each driver. The first tier has the first of each.
declare -A modules=(
    [rust]='rust_sqlx|rust_tokio_postgres|rust_or_yours|rules'
    [python]='psycopg|asyncio|django|sqlalchemy|sqlalchemy_sync'
    [node]=typescript
    [spring]='spring|spring_transactions'
)
first_cases=$in_conformance$(any_of "${modules[@]%%|*}" rules)::

# cases_of CLIENT: prints a pattern for its modules, and for the test of its example service.
cases_of() { any_of "(${modules[$1]})::" "services::a_${modules[$1]%%|*}_worker"; }

# The first two tiers test these drivers with the extension, and all others with inbox.sql, which has more cases.
with_the_extension=$(any_of rust_sqlx asyncio sqlalchemy jetstream plpgsql)

# repeated_cases DRIVER…: prints a pattern for the other edition of these drivers, which only `make test-all` runs.
repeated_cases() {
    local driver edition patterns=()
    for driver; do
        edition=with_the_extension
        [[ ! $driver =~ ^$with_the_extension$ ]] || edition=with_inbox_sql
        patterns+=("$driver::[a-z_]+::$edition")
    done
    say "$in_conformance$(any_of "${patterns[@]}")$"
}

# These drivers have the same workers as psycopg, asyncio or rust_sqlx.
same_workers=$(any_of django sqlalchemy sqlalchemy_sync rust_tokio_postgres)

# Only `make test-all` runs these. Each repeats a test of the first two tiers: with Spring Boot 3, with the other edition,
# or with another driver below the same workers.
repeated_tests=$(any_of \
    ::with_spring_boot_3 \
    "${in_suite}batches::batches_of_the_extension" \
    "${in_conformance}pooler::.*_with_the_extension" \
    "$in_conformance$same_workers::(workers|processes)::" \
    "${in_conformance}needs_cpu::$same_workers::(process|put|batches)_")

# A consumer only catches up, and its batches only grow, if the machine has time to spare.
idle_cases=${in_conformance}needs_cpu::
