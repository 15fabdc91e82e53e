#!/usr/bin/env bash
# Runs the two commands of the guides that start a Kafka and send a record. The record must arrive with its key and id,
# and Ctrl-C must leave no process and no file behind.

. "$(dirname "$0")/../lib/common.sh"

commands() { grep '^\.\./sequential_inbox/scripts/kafka\.sh ' "docs/$1.md" || fail "docs/$1.md does not start Kafka"; }
for page in python node spring; do
    diff <(commands rust) <(commands "$page") || fail "docs/$page.md has other commands for Kafka than docs/rust.md"
done
start=$(commands rust | grep ' start ')
send=$(commands rust | grep ' send ')
jars=$(scripts/setup/kafka.sh)/jars

folder=$(mktemp -d) script=
trap '[ -z "$script" ] || kill -- "-$script" 2>/dev/null; rm -rf "$folder"' EXIT
mkdir "$folder"/{project,tmp}
ln -s "$root" "$folder/sequential_inbox"
cd "$folder/project"
export KAFKA_PORT=${KAFKA_PORT:-$((10000 + RANDOM % 5000))} CARGO_TARGET_DIR=$target

# With job control, the script gets a process group of its own and does not ignore Ctrl-C, as in a terminal.
set -m
TMPDIR=$folder/tmp bash -c "exec $start" >log 2>&1 </dev/null &
script=$!
set +m
until grep -qs 'Kafka is ready' log; do
    kill -0 "$script" 2>/dev/null || fail "$(cat log)"
    sleep 0.2
done
grep -q 'Created topic orders' log || fail "the topic was not created: $(cat log)"

bash -c "$send"
record=$(java -XX:TieredStopAtLevel=1 -Dorg.slf4j.simpleLogger.defaultLogLevel=error -cp "$jars/*" \
    org.apache.kafka.tools.consumer.ConsoleConsumer --bootstrap-server "localhost:$KAFKA_PORT" --topic orders \
    --from-beginning --max-messages 1 --timeout-ms 120000 \
    --formatter-property print.headers=true --formatter-property print.key=true 2>errors) || fail "$(cat errors)"
[ "$record" = $'id:evt-1\torder-7\t{"sku": 1}' ] || fail "the topic has this record: $record $(cat errors)"

kill -INT -- "-$script"
wait "$script" || fail "Ctrl-C has ended the script with an error: $(cat log)"
! kill -0 -- "-$script" 2>/dev/null || fail "the broker has outlived Ctrl-C"
script=
[ -z "$(ls -A "$folder/tmp")" ] || fail "the broker's data has outlived Ctrl-C"
say "ok the guides' Kafka starts, takes a record, and ends at Ctrl-C"
