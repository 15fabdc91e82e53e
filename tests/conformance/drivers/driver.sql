-- Drives consumer.sql. The suite passes each line of the protocol that ../README.md describes to drive(), through psql.

CREATE OR REPLACE PROCEDURE handle(m message) LANGUAGE plpgsql AS $$
BEGIN
    CASE effect(m.consumer, m.id, m.context, m.payload, m.type, m.position)
        WHEN 'commit' THEN COMMIT;
        WHEN 'rollback' THEN ROLLBACK;
        WHEN 'crash' THEN PERFORM disconnect();
        WHEN 'raise', 'idle' THEN ASSERT false, concat('the handler failed ', encode(m.payload, 'escape'));
        WHEN 'swallow' THEN
            BEGIN
                PERFORM 1 / 0;
            EXCEPTION WHEN division_by_zero THEN NULL;
            END;
        ELSE NULL;
    END CASE;
END $$;

CREATE FUNCTION bytes_at(line text, word integer) RETURNS bytea RETURN decode(nullif(split_part(line, ' ', word), '-'), 'hex');
CREATE FUNCTION text_at(line text, word integer) RETURNS text RETURN convert_from(bytes_at(line, word), 'UTF8');

CREATE PROCEDURE drive(line text) LANGUAGE plpgsql AS $$
DECLARE
    m message := (text_at(line, 2), text_at(line, 3), text_at(line, 4), bytes_at(line, 5), text_at(line, 6), text_at(line, 7)::bigint);
BEGIN
    CASE split_part(line, ' ', 1)
        WHEN 'deliver' THEN CALL process(m);
        WHEN 'drain' THEN CALL drain(m.consumer);
        WHEN 'autocommit' THEN PERFORM inbox.inbox_take(m.consumer, m.id, NULL, NULL);
    END CASE;
END $$;
