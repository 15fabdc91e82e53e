#!/usr/bin/env bash
# Runs each example in its own database. The ledger must equal examples/expected.txt. Then delivers all messages once more,
# which must not change it.
#
#     scripts/examples.sh                 all of them
#     scripts/examples.sh python sql      some
#     INBOX_SQL=client/inbox.sql scripts/examples.sh    without the extension; each driver runs the file as a migration
#     EXAMPLES=tests/programs/0.3.0 scripts/examples.sh rust python      the examples of an older version
#
# Drivers come from PyPI, npm and Debian.

# shellcheck source=scripts/lib/common.sh
. "$(dirname "$0")/lib/common.sh"

. scripts/lib/packages.sh

# An example is killed after this many seconds.
patience=120

examples=$root/${EXAMPLES:-examples}
build=$target/examples
jdbc=/usr/share/java/postgresql.jar
rust_program=$(sed -n 's/^name = "\(.*\)"/\1/p' "$examples/rust/Cargo.toml")

# set_up LANGUAGE: builds the example, and installs what it needs.
set_up() {
    local wanted
    case $1 in
    rust) cargo build --quiet "${other_crates[@]}" --bin "$rust_program" ;;
    python)
        wanted=$root/examples/python/requirements.txt
        cmp -s "$wanted" "$build/python/requirements.txt" && return
        rm -rf "$build/python"
        make_venv "$build/python"
        "$build/python/bin/pip" install --quiet --disable-pip-version-check --requirement "$wanted"
        cp "$wanted" "$build/python/"
        ;;
    node)
        need_npm
        wanted=$root/examples/node/package.json
        mkdir -p "$build/node"
        cp "$root/examples/node/consumer.js" "$wanted" "$build/node/"
        cmp -s "$wanted" "$build/node/installed.json" && return
        (cd "$build/node" && npm install --silent --no-audit --no-fund)
        cp "$wanted" "$build/node/installed.json"
        ;;
    java)
        need_command javac default-jdk-headless
        [ -f "$jdbc" ] || need_package "the JDBC driver" libpostgresql-jdbc-java
        mkdir -p "$build/java"
        javac -encoding UTF-8 -Xlint:all -Werror -d "$build/java" \
            "$root/examples/java/Consumer.java"
        ;;
    sql) ;;
    *) fail "there is no example in '$1'" ;;
    esac
}

# run LANGUAGE STREAM: processes the stream once. The current folder is that of the examples, and PGUSER and PGDATABASE are
# set.
run() {
    local command=(timeout "$patience")
    case $1 in
    rust)
        "${command[@]}" "$target/debug/$rust_program" "$2" \
            "host=$PGHOST port=$PGPORT user=$PGUSER dbname=$PGDATABASE"
        ;;
    python) "${command[@]}" "$build/python/bin/python" python/consumer.py "$2" ;;
    node) "${command[@]}" node "$build/node/consumer.js" "$2" ;;
    java)
        "${command[@]}" java -cp "$build/java:$jdbc" Consumer "$2" \
            "jdbc:postgresql://$PGHOST:$PGPORT/$PGDATABASE?user=$PGUSER"
        ;;
    sql)
        # The stream contains one lost connection, which ends psql.
        command+=(psql --no-psqlrc --quiet --file=sql/consumer.sql)
        "${command[@]}" || "${command[@]}"
        ;;
    esac
}

languages=("$@")
[ ${#languages[@]} != 0 ] || languages=(rust python node java sql)
# Later, on-server.sh starts this script again on a new server.
if [ -z "${PGHOST:-}" ]; then
    for language in "${languages[@]}"; do
        set_up "$language"
    done
fi

. scripts/lib/on-server.sh

# migrate LANGUAGE: sends INBOX_SQL to PGDATABASE as a single string. Some drivers cut it at semicolons.
migrate() {
    case $1 in
    python)
        "$build/python/bin/python" -c 'import psycopg, sys
with psycopg.connect() as connection:
    connection.execute(open(sys.argv[1]).read())' "$INBOX_SQL"
        ;;
    node)
        NODE_PATH=$build/node/node_modules node --eval 'const client = new (require("pg").Client)()
client.connect()
client.query(require("fs").readFileSync(process.argv[1], "utf8")).finally(() => client.end())' "$INBOX_SQL"
        ;;
    java)
        cat >"$build/java/Migration.java" <<'JAVA'
class Migration {
    public static void main(String[] arguments) throws Exception {
        var sql = java.nio.file.Files.readString(java.nio.file.Path.of(arguments[0]));
        java.sql.DriverManager.getConnection(arguments[1]).createStatement().execute(sql);
    }
}
JAVA
        java --class-path "$jdbc" "$build/java/Migration.java" "$INBOX_SQL" "jdbc:postgresql://$PGHOST:$PGPORT/$PGDATABASE?user=$PGUSER"
        ;;
    *) on_database "$PGDATABASE" --file="$INBOX_SQL" ;;
    esac
}

trap 'for language in "${languages[@]}"; do
    on_database postgres --command="DROP DATABASE IF EXISTS examples_${language}_$$ WITH (FORCE)"
done 2>/dev/null' EXIT

# ledger_of DATABASE: prints the rows of the ledger with their numbers.
ledger_of() { on_database "$1" --no-align --command="SELECT * FROM ledger ORDER BY entry"; }

# consume LANGUAGE DATABASE [STREAM]: runs the example as the role inbox_example. Shows its log only if it fails.
consume() {
    local log=$build/$1.log
    (
        cd "$examples"
        export PGUSER=inbox_example PGDATABASE=$2 PGCLIENTENCODING=UTF8
        run "$1" "${3:-stream.csv}"
    ) 2>>"$log" || { tail -n 20 "$log" && return 1; }
}

# consume_one LANGUAGE DATABASE PAYLOAD OUTCOME…: delivers one more message. PAYLOAD is a format for printf.
consume_one() {
    local language=$1 database=$2 payload=$3 stream=$build/$1.csv
    shift 3
    {
        head -n 1 examples/stream.csv
        # shellcheck disable=SC2059 # it can contain \0
        printf "newsletter,signup.confirmed,extra-$RANDOM,,,$payload\n"
    } >"$stream"
    diff <(printf '%s\n' "$@") <(consume "$language" "$database" "$stream" | sort)
}

# Loaded before the Node example. Three times, the session ends while the handler does something else.
write_idle_handler() {
    cat >"$build/node/idle.cjs" <<'JS'
const { Client } = require("pg");
const { query } = Client.prototype;
let inserts = 0;
Client.prototype.query = async function (sql, values) {
  if (sql.startsWith("INSERT INTO ledger") && ++inserts <= 3) {
    await query.call(this, "SET LOCAL idle_in_transaction_session_timeout = 1");
    await new Promise((resolve) => this.once("error", resolve));
  }
  return query.call(this, sql, values);
};
JS
}

# run_example LANGUAGE: returns 1 if the ledger is wrong, or if a second run changes it.
run_example() {
    local language=$1 database=examples_${1}_$$ outcomes before
    rm -f "$build/$language".{txt,log}
    on_database postgres --command="CREATE DATABASE $database
        TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C'" || return
    if [ -n "${INBOX_SQL:-}" ]; then
        # The second run is an upgrade.
        PGDATABASE=$database migrate "$language" || return
        PGDATABASE=$database migrate "$language" || return
    else
        on_database "$database" --command='CREATE EXTENSION sequential_inbox' || return
    fi
    on_database "$database" --output=/dev/null --file="$examples/setup.sql" --file="$examples/faults.sql" || return
    if [ "$language" = sql ]; then
        on_database "$database" --file=examples/sql/install.sql || return
    fi
    outcomes=$(consume "$language" "$database") || { say "$outcomes" && return 1; }
    {
        sort <<<"$outcomes"
        on_database "$database" --file="$examples/ledger.sql"
    } >"$build/$language.txt" || return
    diff "$examples/expected.txt" "$build/$language.txt" || return

    # The broker delivers everything again.
    before=$(ledger_of "$database") || return
    [ "$language" != sql ] || on_database "$database" --command="TRUNCATE topic" || return
    outcomes=$(consume "$language" "$database") || { say "$outcomes" && return 1; }
    diff <(say "$before") <(ledger_of "$database") || return
    if grep -q '^applied' <<<"$outcomes"; then
        say "a message was applied again: $outcomes"
        return 1
    fi

    # The programs of an older version need not do the rest.
    [ "$examples" = "$root/examples" ] || return 0

    # Postgres does not accept the text of this handler's error, because it has a NUL character. In SQL, no text can have one.
    [ "$language" = sql ] || consume_one "$language" "$database" 'lots\0' 'failed|1' || return
    if [ "$language" = node ]; then
        write_idle_handler
        NODE_OPTIONS="--require=$build/node/idle.cjs" \
            consume_one node "$database" '1 patient' 'applied|1' || return
    fi
}

mkdir -p "$build"
status=0
for language in "${languages[@]}"; do
    start=$SECONDS
    if run_example "$language"; then
        say "ok $language, $((SECONDS - start)) s"
    else
        say "not ok $language"
        status=1
    fi
done
exit "$status"
