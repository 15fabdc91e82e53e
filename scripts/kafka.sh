#!/usr/bin/env bash
# A throwaway Kafka for the guides. It needs Java and Maven, and downloads the broker.
#
#     scripts/kafka.sh start TOPIC…                 runs a broker with these topics; Ctrl-C ends it, and deletes its data
#     scripts/kafka.sh send TOPIC KEY ID PAYLOAD    sends one record, with ID in the header `id`
#
# The broker listens on localhost:9092, or on KAFKA_PORT, and uses the next port for its controller.

. "$(dirname "$0")/lib/common.sh"

port=${KAFKA_PORT:-9092}

find_java() {
    local downloaded
    downloaded=$(scripts/setup/kafka.sh)
    java=(java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xmx384m -cp "$downloaded/jars/*"
        -Dorg.slf4j.simpleLogger.defaultLogLevel=error -Dorg.slf4j.simpleLogger.log.kafka.server.KafkaRaftServer=info)
}

clean_up() {
    # The data is deleted anyway, so the broker needs no orderly shutdown.
    [ -z "$broker" ] || { kill -KILL "$broker" && wait "$broker"; } 2>/dev/null || true
    rm -rf "$folder"
}

start() {
    local topic
    folder=$(mktemp -d) broker=
    trap clean_up EXIT
    trap 'exit 0' INT TERM
    cd "$folder"
    cat >server.properties <<END
process.roles=broker,controller
node.id=0
controller.quorum.voters=0@localhost:$((port + 1))
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://localhost:$port,CONTROLLER://localhost:$((port + 1))
log.dirs=data
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
group.initial.rebalance.delay.ms=0
log.cleaner.dedupe.buffer.size=2097152
broker.session.timeout.ms=120000
END
    "${java[@]}" kafka.tools.StorageTool format --cluster-id dGhyb3dhd2F5LWJyb2tlcg --config server.properties >log
    "${java[@]}" kafka.Kafka server.properties >log 2>&1 &
    broker=$!
    # If another Kafka has the port, this one ends, and the topics must not be created in the other.
    until grep -q 'Kafka Server started' log; do
        kill -0 "$broker" 2>/dev/null || fail "Kafka has not started. If the port is taken, set KAFKA_PORT.
$(grep -v $'^\t' log)"
        sleep 0.2
    done
    for topic; do
        "${java[@]}" org.apache.kafka.tools.TopicCommand --bootstrap-server "localhost:$port" --create --topic "$topic"
    done
    say "Kafka is ready on localhost:$port. Ctrl-C ends it."
    wait "$broker" || fail "Kafka has ended: $(tail -n 20 log)"
}

send() {
    printf 'id:%s\t%s\t%s\n' "$3" "$2" "$4" |
        "${java[@]}" org.apache.kafka.tools.ConsoleProducer --bootstrap-server "localhost:$port" --topic "$1" --sync \
            --reader-property parse.headers=true --reader-property parse.key=true
}

[[ ${1:-} = start && $# -gt 1 || ${1:-} = send && $# = 5 ]] || fail "expected start TOPIC…, or send TOPIC KEY ID PAYLOAD"
find_java
case $1 in
start) start "${@:2}" ;;
send) send "${@:2}" ;;
esac
