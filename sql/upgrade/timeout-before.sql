-- Limits every wait for a lock from here on, because consumers queue behind the locks that an upgrade already has.
-- locks.sql cannot take all locks in advance: LOCK does not accept a sequence, and each reader of pg_sequences holds a
-- lock on the sequences.
DO $$
BEGIN
    PERFORM set_config('inbox_install.callers_lock_timeout', current_setting('lock_timeout'), true);
    IF current_setting('lock_timeout') = '0' THEN
        PERFORM set_config('lock_timeout', '5s', true);
    END IF;
END $$;
