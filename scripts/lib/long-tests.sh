# Sourced by scripts/test.sh: the Rust tests that `make test-more` leaves out, so that CI ends in time on a slow machine.
# `make test-all` runs them. Each entry leaves out every test, in any crate, whose full name contains it.
# shellcheck disable=SC2034

long_tests=(
    # They test the judges of the fuzzer and of the chaos test, and not the product.
    a_planted_difference_is_found slow::a_broken_ slow::known_faults_ the_check_finds_violations_without_the_inbox
    # They need many rows or calls, to show how a cost grows.
    _in_linear_time retrying_all_dead_letters_is_linear skipping_a_whole_context_is_linear
    no_routine_call_grows_with_the_contexts a_session_that_calls_everything_does_not_grow
    a_value_over_its_limit_is_refused_at_once a_call_with_100_messages_uses_at_most_8_transaction_ids
    slow::retention::dead_letters:: slow::stored::polls::
    # They compare two ways to the same result, or repeat a race many times.
    both_editions_treat_ordinary_traffic_alike the_ordinary_path_has_the_results_of_the_general_path
    slow::batches:: slow::herd::each_call_ slow::lookups:: with_deadpool_all_that_is_reported_is_committed
    # They install the inbox with other people's tools.
    alembic_installs_ knex_installs_ pglite_runs_
    # They upgrade or restore the inbox many times for one detail. CI still upgrades and restores each stored format.
    slow::install::{foreign,lists,replicated,settings}:: slow::install::rights::g13_ slow::months::{ids,statistics}::
    slow::retention::{dumps,formats,restores,restoring}:: g13_an_upgrade_gives_up_behind_
    g13_an_upgrade_ends_the_old_default_for_dead_letters
    g13_both_moves_and_a_repeated_upgrade_convert_the_rows_once g13_a_skeleton_takes_its_tables_in_any_order
    # The recipes for changing a live consumer, and a crash during housekeeping.
    slow::months::changes:: g1_g13_a_server_that_is_killed_while_it_packs
    # They compile the client again, or the packages of the last release.
    slow::thin:: rollout::git_history::
    # Each starts several JVMs. The starter's JUnit tests have the same topics.
    a_spring_batch_listener_survives_faults mix::listeners:: mix::spring_ {guides,inputs}::spring offsets::spring_
    # CI runs these with Rust. The services of Python and Node still meet the scenes, and are killed and frozen.
    {bulk,disruptions,edits,identify,mistakes,offsets,reading_on,rollout}::{node,python}
    # Rebalances of Node's Kafka client.
    inputs::node_outlives_a_long_rebalance subscriptions::node_
    # Details of the console. Its other tests cover the most common repairs, and what a page may show.
    everybody_can_use_it {began,buttons,causes,closing,compatibility,growth,source,truth}::
    trials::{each_outcome,ten_that_fail} protocol::{a_backlog,invalid_messages} outage::retrying_a_group
    skipped::an_operator_skips repairs::each_button_that_forces_many
    # A shorter `make chaos`.
    each_message_has_one_effect_and_in_order
    # The same cases run with Python's threads, without a pooler, or with Spring's JDBC manager.
    ::python_asyncio psycopg_conforms_through_pgbouncer spring_transactions::with_the_jpa_manager
    # The cases with several processes. CI runs them with Rust.
    tools::{node::typescript,python::psycopg,spring}::processes::
    # These examples also have shorter tests.
    tools::{java,jetstream,webhook}::calls:: it_copes_with_awkward_inputs_and_signals
)
