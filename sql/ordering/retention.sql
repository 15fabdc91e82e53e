-- The retention of instances.
--
-- An instance's retain_until is the start of its retention plus its retained_for. Housekeeping finds instances by that
-- date. But whether one has expired depends only on _inbox_retention.ends_at, which is the same start plus the
-- retention that is declared today. The two dates differ in two cases:
--
--   * The declared retention has changed. To rewrite all instances at once would stop every consumer for minutes, so
--     housekeeping goes through them in batches.
--   * A late claim or a stored message keeps an instance beyond its retention. Housekeeping then extends both columns,
--     or it would read the instance again in every batch.
--
-- Code that starts the retention of an instance must therefore write both retain_until and retained_for.
-- Access: operator.

-- When the retention of each instance starts and ends. If the declared retention has not changed, the end is
-- retain_until itself, because subtracting a month and adding it again can give another day.
CREATE OR REPLACE VIEW @extschema@._inbox_retention AS
SELECT i.id AS instance, t.start AT TIME ZONE 'UTC' AS starts_at,
    CASE WHEN r.retained_for <> s.retention THEN (t.start + s.retention) AT TIME ZONE 'UTC' ELSE i.retain_until END
        AS ends_at
FROM @extschema@.sequence_instance i
LEFT JOIN @extschema@.sequence_type s ON s.name = i.name
CROSS JOIN LATERAL (SELECT coalesce(i.retained_for, s.original_retention, s.retention) AS retained_for) AS r
CROSS JOIN LATERAL (SELECT i.retain_until AT TIME ZONE 'UTC' - r.retained_for AS start) AS t;

-- Sets an instance's retain_until to the date that follows from the declared retention. Locks the instance, and returns
-- false if another transaction has locked it.
CREATE OR REPLACE FUNCTION @extschema@._inbox_apply_retention(declared @extschema@.sequence_type, instance bigint)
RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM FROM @extschema@.sequence_instance i WHERE i.id = instance FOR NO KEY UPDATE SKIP LOCKED;
    IF FOUND THEN
        UPDATE @extschema@.sequence_instance i SET
            retain_until = (SELECT r.ends_at FROM @extschema@._inbox_retention r WHERE r.instance = i.id),
            retained_for = declared.retention
        WHERE i.id = instance;
    END IF;
    RETURN FOUND;
END $$;

-- Calls _inbox_apply_retention() for one batch of a sequence's instances. Notes in _inbox_retention_cursor where to
-- continue: at the next batch, or at the first instance that another transaction had locked. Returns whether another
-- call can get further. Expects the declarations to be locked, and locks the instances and then the cursor's row.
--
--     first   the context at which to begin
CREATE OR REPLACE FUNCTION @extschema@._inbox_apply_retention_from(
    declared @extschema@.sequence_type, first text, batch_size integer)
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    instance record;
    seen     integer := 0;
    next     text;
BEGIN
    FOR instance IN
        SELECT i.id, i.context_id, isfinite(i.retain_until)
            AND coalesce(i.retained_for, declared.original_retention) <> declared.retention AS is_outdated
        FROM @extschema@.sequence_instance i WHERE i.name = declared.name AND i.context_id >= first COLLATE "C"
        ORDER BY i.context_id LIMIT batch_size + 1::bigint
    LOOP
        seen := seen + 1;
        IF seen > batch_size THEN
            next := coalesce(next, instance.context_id);
        ELSIF instance.is_outdated THEN
            IF NOT @extschema@._inbox_apply_retention(declared, instance.id) THEN
                next := coalesce(next, instance.context_id);
            END IF;
        END IF;
    END LOOP;
    INSERT INTO @extschema@._inbox_retention_cursor (sequence_name, context_id) VALUES (declared.name, next)
    ON CONFLICT (sequence_name) DO UPDATE SET context_id = EXCLUDED.context_id;
    RETURN coalesce(next <> first, false);
END $$;

-- Updates the next batch of instances of each sequence whose retention has changed. Returns whether a sequence has more
-- to do. Expects the caller to have called _inbox_lock_declarations().
CREATE OR REPLACE FUNCTION @extschema@._inbox_apply_retentions(batch_size integer) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    progress record;
    declared @extschema@.sequence_type;
    more     boolean := false;
BEGIN
    FOR progress IN
        SELECT s.name, CASE WHEN c.sequence_name IS NULL THEN '' ELSE c.context_id END AS context
        FROM @extschema@.sequence_type s LEFT JOIN @extschema@._inbox_retention_cursor c ON c.sequence_name = s.name
        ORDER BY s.name
    LOOP
        -- Raises 40001 if the snapshot hides a new retention. With the old one, instances could end too early.
        declared := @extschema@._inbox_declaration(progress.name);
        IF declared.original_retention IS NOT NULL AND progress.context IS NOT NULL THEN
            more := @extschema@._inbox_apply_retention_from(declared, progress.context, batch_size) OR more;
        END IF;
    END LOOP;
    RETURN more;
END $$;
