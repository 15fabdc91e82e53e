-- Lets a data-only dump of inbox.sql be loaded into a new inbox. Until the first rotation, the dump has a row for
-- generation 0 of the ring, and so has the new inbox. The two would collide, so the dump's row replaces the other.
-- Access: operator.

-- Locks the row that it deletes.
CREATE OR REPLACE FUNCTION @extschema@._inbox_replace_first_generation() RETURNS trigger
LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    DELETE FROM @extschema@.inbox_claim_ring r WHERE r.generation = 0;
    RETURN NEW;
END $$;
DO $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_extension e WHERE e.extname = 'citus') THEN     -- Citus does not support triggers
        CREATE OR REPLACE TRIGGER inbox_claim_ring_replace BEFORE INSERT ON @extschema@.inbox_claim_ring
            FOR EACH ROW WHEN (NEW.generation = 0) EXECUTE FUNCTION @extschema@._inbox_replace_first_generation();
        -- The trigger must also fire if the file that is loaded sets session_replication_role to replica.
        ALTER TABLE @extschema@.inbox_claim_ring ENABLE ALWAYS TRIGGER inbox_claim_ring_replace;
    ELSIF EXISTS (
        SELECT FROM pg_trigger t
        WHERE t.tgrelid = '@extschema@.inbox_claim_ring'::regclass AND t.tgname = 'inbox_claim_ring_replace')
    THEN
        DROP TRIGGER inbox_claim_ring_replace ON @extschema@.inbox_claim_ring;
    END IF;
END $$;
