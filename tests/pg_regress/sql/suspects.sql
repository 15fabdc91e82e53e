-- Suspects take turns with other due messages, and giving a message back blames nobody. ../cases.sql has the helpers.
\set ECHO none
\getenv folder PG_ABS_SRCDIR
\i :folder/cases.sql
\set ECHO all

-- Each message has its own context, or none for the plain consumer.
CREATE FUNCTION context_for(consumer text, id text) RETURNS text LANGUAGE sql RETURN CASE WHEN consumer <> 'plain' THEN id END;
CREATE FUNCTION arrive(consumer text, ids text) RETURNS text LANGUAGE sql
RETURN (SELECT string_agg(puts(consumer, id, context_for(consumer, id)), '') FROM string_to_table(ids, ' ') AS id);
CREATE FUNCTION gives_back(consumer text, id text) RETURNS text LANGUAGE sql
RETURN inbox_postpone(consumer, id, context_for(consumer, id), delay => '0');
CREATE FUNCTION passes(span interval) RETURNS void LANGUAGE sql AS $$
    UPDATE sequenced_message SET yields_since = yields_since - span, yields_until = yields_until - span $$;
CREATE VIEW consumers AS SELECT unnest('{plain,line}'::text[]) AS c;
SAVEPOINT clean;

-- The first suspect comes at once. All messages that have waited go before the second one, also over several polls.
SELECT c, arrive(c, 's1 s2 s3'), polls(c, lease => '0'), arrive(c, 'f1 f2 f3'),
    polls(c, 2), polls(c, 2), polls(c, 2), polls(c, 2), arrive(c, 'f4'), polls(c, 2), polls(c, 2) FROM consumers;
ROLLBACK TO clean;

-- Without other messages, suspects follow each other.
SELECT c, arrive(c, 's1 s2 s3'), polls(c, lease => '0'), polls(c), polls(c), polls(c) FROM consumers;
ROLLBACK TO clean;

-- Steady traffic does not starve them: one poll that is not full ends the wait.
SELECT c, arrive(c, 's1 s2'), polls(c, lease => '0'), polls(c), arrive(c, 'f1'), polls(c), arrive(c, 'f2'), polls(c), polls(c)
FROM consumers;
ROLLBACK TO clean;

-- Nor does a backlog. With a lease of an hour, it gets 36 seconds after a fast suspect,
SELECT arrive('line', 's1 s2 s3 s4'), polls('line', lease => '0'), arrive('line', 'f1 f2 f3 f4 f5 f6 f7');
SELECT polls('line', 1), polls('line', 1), passes('10 s'), polls('line', 1), passes('30 s'), polls('line', 1);
-- as long as a slow one has taken,
SELECT passes('10 min'), polls('line', 1), passes('9 min'), polls('line', 1), passes('2 min'), polls('line', 1);
-- and at most a lease.
SELECT passes('1 day'), polls('line', 1), passes('59 min'), polls('line', 1), passes('2 min'), polls('line', 1);
ROLLBACK TO clean;

-- A clock that is set back does not prolong that.
SELECT arrive('line', 's1 s2'), polls('line', lease => '0'), arrive('line', 'f1 f2'), polls('line', 1), polls('line', 1),
    passes('-1 day'), polls('line', 1);
ROLLBACK TO clean;

-- Polls for given contexts take turns, too.
SELECT arrive('line', 's1 s2'), polls('line', lease => '0'), arrive('line', 'f1');
SELECT polls('line', contexts => '{s1,s2,f1}') FROM generate_series(1, 3);
ROLLBACK TO clean;

-- A suspect that is given back again and again does not starve the others.
SELECT c, arrive(c, 's1'), polls(c, lease => '0'), arrive(c, 'f1'), polls(c), gives_back(c, 's1'), polls(c), polls(c) FROM consumers;
ROLLBACK TO clean;

-- Giving back ends the lease and counts nothing. The message is then no suspect.
CREATE FUNCTION after_giving_back(consumer text, is_retry boolean, is_suspect boolean, lease interval) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    outcome text;
BEGIN
    PERFORM answers(CASE WHEN is_retry THEN 'fail' ELSE 'put' END, consumer, 'm1', context_for(consumer, 'm1'), NULL, NULL, 'p', '0');
    PERFORM polls(consumer, lease => '0') WHERE is_suspect;
    outcome := concat_ws(', ', polls(consumer, lease => lease), gives_back(consumer, 'm1'), polls(consumer),
        (SELECT attempts || ' attempts' FROM inbox_messages), stores(consumer));
    RAISE SQLSTATE 'UNDO0';
EXCEPTION
    WHEN SQLSTATE 'UNDO0' THEN RETURN outcome;
END $$;
SELECT c, kind, blame, lease, after_giving_back(c, kind = 'retry', blame = 'suspect', lease::interval)
FROM unnest('{plain,line,numbers}'::text[]) AS c, unnest('{ready,retry}'::text[]) AS kind,
    unnest('{innocent,suspect}'::text[]) AS blame, unnest('{1h,0}'::text[]) AS lease
ORDER BY 1, 2, 3, 4 DESC;
ROLLBACK TO clean;

-- Giving back the rest of a run ends all its leases, even expired ones.
SELECT puts('line', 'm1 m2 m3 m4'), polls('line', lease => '0'), takes('line', 'm1'), postpones('line', 'm2', '0'), polls('line');
ROLLBACK TO clean;

-- A suspect whose handler has asked for a delay is none any more. It goes behind the messages that were due before.
SELECT c, arrive(c, 'm1'), polls(c, lease => '0'), polls(c), arrive(c, 'm2'), postpones(c, 'm1', '100 ms', context_for(c, 'm1')),
    arrive(c, 'm3') FROM consumers;
UPDATE sequenced_message SET next_attempt_at = next_attempt_at - CASE idempotence_id WHEN 'm3' THEN interval '0' ELSE '1 min' END;
SELECT c, polls(c, 1), polls(c, 1), polls(c, 1) FROM consumers;
ROLLBACK;
