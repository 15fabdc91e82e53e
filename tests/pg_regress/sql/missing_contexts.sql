-- Messages that lack a context, or have an optional one. ../cases.sql has the helpers.
\set ECHO none
\getenv folder PG_ABS_SRCDIR
\i :folder/cases.sql
\set ECHO all

-- With conditions, a declared type needs a context. The failure that follows the error is a dead letter at once.
SELECT takes('steps', 'b1 a1', NULL), puts('steps', 'b1', NULL), batch('take', 'steps', 'a1 b1/');
SELECT fails('steps', 'b1 b1', NULL), takes('steps', 'b1', NULL), works('steps'), stores('steps');
SELECT last_error FROM inbox_messages;
-- A retry would run it out of order, and beside its resend. That waits for its predecessor, and runs once.
SELECT inbox_retry(row_of('steps', 'b1')), takes('steps', 'b1 a1'), works('steps'), takes('steps', 'b1', NULL), stores('steps');
ROLLBACK TO clean;
-- An unusable context is no better. The retry works once the type needs none.
SELECT fails('steps', 'x1', NULL), fails('steps', 'x2', '');
SELECT inbox_retry(id) FROM inbox_messages;
SELECT FROM inbox_declare_sequence('steps', messages => '[{"type": "steps.a"}]');
SELECT inbox_retry(row_of('steps', 'x1')), works('steps');
ROLLBACK TO clean;
-- Other types, other orderings, and a sequence that only records need none.
SELECT FROM inbox_declare_sequence('joins', messages => '[{"type": "joins.a"}]', recording_until => now() + '1 day');
SELECT takes('steps', 'n1', NULL), takes('typed', 'a1', NULL), takes('ends', 'n1', NULL), takes('joins', 'a1', NULL);
-- What has come before its type needed a context is a duplicate, or goes on.
SELECT puts('steps', 'n2', NULL), fails('steps', 'n3', NULL);
SELECT FROM inbox_declare_sequence('steps', messages => '[{"type": "steps.n"}]');
SELECT takes('steps', 'n1 n4', NULL), fails('steps', 'n1', NULL), works('steps'), stores('steps');
ROLLBACK TO clean;
-- No operator can run a dead letter beside its resend, whether that is processed, waits or has failed.
SELECT fails('steps', 'x1 b1 x2 x3', NULL), takes('steps', 'x1 b1'), dies('steps', 'x2');
SELECT idempotence_id, inbox_force(id) FROM inbox_messages WHERE invalid ORDER BY id;
SELECT fails('typed', 'a1 a2', ''), takes('typed', 'a1'), takes('typed', 'a2', type => 'typed.b');
SELECT inbox_retry(id) FROM inbox_messages WHERE name = 'typed' ORDER BY id;
ROLLBACK TO clean;
-- The ids of a former plain consumer stay duplicates, except that of a dead letter which was skipped before its resend.
SELECT takes('old', 'a1', NULL), dies('old', 'a2', NULL), inbox_skip(row_of('old', 'a2'));
SELECT FROM inbox_declare_sequence('old', messages => '[{"type": "old.a"}]');
SELECT fails('old', 'a3', NULL), inbox_skip(row_of('old', 'a3')), batch('take', 'old', 'a1 a2 a3'), batch('put', 'old', 'a1 a2 a3');
SELECT takes('old', 'a3', NULL), fails('old', 'a3'), works('old'), takes('old', 'a3'), stores('old');
ROLLBACK TO clean;

-- Delivers messages whose context k is optional, one by one or as a batch. Returns the answers.
CREATE FUNCTION offers(verb text, consumer text, list text, type text = NULL, optional text = 'k')
RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    ids     text[] := string_to_array(list, ' ');
    headers jsonb := jsonb_build_object('optional_context', optional);
    answers text;
BEGIN
    EXECUTE format(
        CASE WHEN verb ~ 'batch'
            THEN 'SELECT array_to_string(inbox_%s($1, array_agg(i), array_agg(c), array_agg(p), array_agg(t), headers => array_agg($3)), '' '')'
            ELSE 'SELECT string_agg(left(inbox_%s($1, i, c, p, type => t, headers => $3%s)::text, 1), '' '')'
        END || ' FROM unnest($2) AS i, coalesce($4, type_for($1, i)) AS t, concat(''k'') AS c, convert_to(''p'', ''UTF8'') AS p',
        verb, CASE verb WHEN 'postpone' THEN ', delay => ''0''' WHEN 'record_failure' THEN ', backoff => ''0''' END)
    INTO answers USING consumer, ids, headers, type;
    PERFORM inbox_done();
    RETURN answers;
EXCEPTION
    WHEN OTHERS THEN RETURN SQLSTATE;
END $$;
-- With each verb: a1 was processed without a context, a2 has failed without one, and a3 is new.
CREATE FUNCTION each_verb(consumer text) RETURNS SETOF text LANGUAGE plpgsql AS $$
DECLARE
    verb    text;
    outcome text;
BEGIN
    FOREACH verb IN ARRAY '{take,take_batch,put,put_batch,record_failure,postpone}'::text[] LOOP
        BEGIN
            outcome := concat_ws(', ', verb, takes(consumer, 'a1', NULL), fails(consumer, 'a2', NULL, delay => '1 h'),
                offers(verb, consumer, 'a1 a2 a3'), state_of(consumer), works(consumer), stores(consumer));
            RAISE SQLSTATE 'UNDO0';
        EXCEPTION
            WHEN SQLSTATE 'UNDO0' THEN RETURN NEXT outcome;
        END;
    END LOOP;
END $$;
SAVEPOINT clean;

-- A plain consumer ignores an optional context. A sequence uses it, and still knows what has come without it.
SELECT each_verb('plain');
SELECT each_verb('line');
SELECT each_verb('typed');
-- It orders like any other. A copy is a duplicate, with or without the context.
SELECT offers('take', 'steps', 'b1 a1'), works('steps'), offers('take', 'steps', 'a1 b1'), takes('steps', 'a1 b1', NULL);
-- A dead letter that has asked for a context does not keep the message out.
SELECT fails('steps', 'c1', NULL), offers('take', 'steps', 'c1');
ROLLBACK TO clean;
-- Nor does its skip, whereas that of another message does. A stored resend can be taken even after a force.
SELECT fails('steps', 'x1', NULL), inbox_skip(row_of('steps', 'x1')), offers('take', 'steps', 'x1 x1'), takes('steps', 'x1', NULL);
SELECT dies('typed', 'a2', NULL), inbox_skip(row_of('typed', 'a2')), offers('take', 'typed', 'a2');
SELECT fails('steps', 'x3', NULL), inbox_force(row_of('steps', 'x3')), puts('steps', 'x3');
SELECT offers('take_batch', 'steps', 'x3');
-- Another type with the same id is another message. A processed one stays a duplicate, although its type is undeclared.
SELECT takes('typed', 'a1 u1', NULL), offers('take', 'typed', 'a1', 'typed.b'), offers('take', 'typed', 'u1 u2');
SELECT offers('take', 'typed', 'u1');
-- The header does not apply to a context that the application has put in its place.
SELECT offers('take', 'plain', 'a1', optional => 'other');
ROLLBACK;
