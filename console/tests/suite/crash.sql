-- Makes a poison message of what a consumer has due: each worker that polls it dies, and its lease expires.
CREATE PROCEDURE pg_temp.crash(consumer text) LANGUAGE plpgsql AS $$
BEGIN
    FOR worker IN 1..3 LOOP
        PERFORM inbox_poll(consumer, max_attempts => 1);
        UPDATE sequenced_message SET leased_until = now() - interval '1 second' WHERE leased_until IS NOT NULL;
    END LOOP;
END $$;
