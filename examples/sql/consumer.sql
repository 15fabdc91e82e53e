-- A consumer in PL/pgSQL. Both procedures commit, so call them outside a transaction block:
--
--     CALL process(('billing', 'evt-1', 'customer-7', convert_to('{"amount": 10}', 'UTF8'), NULL, NULL));
--     CALL drain('billing');

CREATE TYPE message AS (consumer text, id text, context text, payload bytea, type text, "position" bigint);

-- Your handler.
CREATE PROCEDURE handle(m message) LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO ledger (message_id, context, payload) VALUES (m.id, m.context, m.payload);
END $$;

-- Acknowledge the message if this returns. If it raises, repeat it before the next message.
CREATE PROCEDURE process(m message) LANGUAGE plpgsql AS $$
BEGIN
    BEGIN
        IF inbox.inbox_take(m.consumer, m.id, m.context, m.payload, type => m.type, "position" => m.position) THEN
            CALL handle(m);
            SET CONSTRAINTS ALL IMMEDIATE;      -- PL/pgSQL cannot catch an error at COMMIT
            PERFORM inbox.inbox_done();
        END IF;
    EXCEPTION WHEN OTHERS OR assert_failure THEN
        ROLLBACK;
        PERFORM inbox.inbox_record_failure(m.consumer, m.id, m.context, m.payload, type => m.type, "position" => m.position,
            error => SQLERRM, sqlstate => SQLSTATE);
        -- The error's text can quote the payload. inbox_messages.last_error has it.
        RAISE WARNING '%: message % failed with %', m.consumer, quote_nullable(m.id), SQLSTATE;
    END;
    COMMIT;
END $$;

-- Processes stored messages until none is due. Call it every second, for example with pg_cron.
CREATE PROCEDURE drain(consumer text) LANGUAGE plpgsql AS $$
DECLARE
    due message[];
    m   message;
BEGIN
    LOOP
        due := ARRAY(
            SELECT (consumer, p.id, p.context, p.payload, p.type, p.position)::message
            FROM inbox.inbox_poll(consumer, max_messages => 10) AS p);
        COMMIT;     -- the lease must survive a crash of the handler
        EXIT WHEN cardinality(due) = 0;
        FOREACH m IN ARRAY due LOOP
            CALL process(m);
        END LOOP;
    END LOOP;
END $$;
