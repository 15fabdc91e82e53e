"""Claims and retries with psycopg, for suite/tools/autocommit.rs."""

import sys

import psycopg

CLAIM = "SELECT inbox.inbox_claim('billing', %s)::text"
rounds, may_prepare = int(sys.argv[1]), sys.argv[2] == "true"

with psycopg.connect(autocommit=True, prepare_threshold=2 if may_prepare else None) as db:
    for number in range(rounds):
        sqlstate = None
        try:
            db.execute(CLAIM, [str(number)])
        except psycopg.Error as error:
            sqlstate = error.sqlstate
        with db.transaction():
            [(is_new,)] = db.execute(CLAIM, [str(number)])
        print(sqlstate, is_new)
    [counts] = db.execute("CALL inbox.inbox_retry_all(%s, per_second => %s)", ["mail", 100])
    print(*counts)
