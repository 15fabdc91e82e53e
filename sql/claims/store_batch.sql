-- The claim store for many claims at once. store.sql says where a claim lives. As in ordering/batch.sql, the parameter
-- ns selects messages from the parallel arrays of a batch.
--
-- The gate is the lock on inbox_claim_ring that keeps housekeeping from rotating the claim tables.

-- Claims messages of a plain consumer, in the order of their ids, so that two batches cannot deadlock. Returns the new
-- ones. Takes the gate.
CREATE OR REPLACE FUNCTION @extschema@._inbox_claim_sorted(consumer text, keys text[]) RETURNS text[]
LANGUAGE plpgsql AS $$
BEGIN
    RETURN @extschema@._inbox_insert_plain_claims(
        consumer, ARRAY(SELECT DISTINCT key COLLATE "C" FROM unnest(keys) AS key ORDER BY 1));
END $$;

-- Returns the messages that have a committed claim in sequential_inbox_idempotence.
CREATE OR REPLACE FUNCTION @extschema@._inbox_find_in_table(declared @extschema@.sequence_type, type text, keys text[])
RETURNS text[]
LANGUAGE plpgsql AS $$
BEGIN
    RETURN ARRAY(
        SELECT k.key FROM unnest(keys) AS k (key)
        -- First check once whether the type has any row here. A stream usually has none.
        WHERE declared.name IS NOT NULL AND (
            SELECT true FROM @extschema@.sequential_inbox_idempotence c WHERE c.message_type = type
            ORDER BY c.idempotence_id LIMIT 1) AND (
            -- BETWEEN and ORDER BY force the primary key: see _inbox_is_claimed().
            SELECT true FROM @extschema@.sequential_inbox_idempotence c
            WHERE c.message_type = type AND c.idempotence_id BETWEEN k.key AND k.key
            ORDER BY c.idempotence_id LIMIT 1));
END $$;

-- Returns the distinct types of the selected messages, sorted. Callers loop over this array instead of using FOR over a
-- query. The cursor of such a loop would get flat copies of the batch's arrays, in which finding an element means
-- walking through all elements before it.
CREATE OR REPLACE FUNCTION @extschema@._inbox_types_in(types text[], ns integer[]) RETURNS text[]
LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    IF types[1] = ALL (types) AND ns <> '{}' THEN
        RETURN ARRAY[types[1]];
    END IF;
    RETURN ARRAY(SELECT DISTINCT types[n] COLLATE "C" FROM unnest(ns) AS n ORDER BY 1);
END $$;

-- Returns for the selected messages whether they have a committed claim, and NULL for the others. If it searches the
-- ring, it keeps the gate. A claim that it does not find can therefore only appear in the table into which
-- _inbox_insert_claims() inserts, where the unique key detects it.
CREATE OR REPLACE FUNCTION @extschema@._inbox_are_claimed(
    declared @extschema@.sequence_type, types text[], keys text[], ns integer[])
RETURNS boolean[]
LANGUAGE plpgsql AS $$
DECLARE
    claimed   boolean[] := array_fill(
        CASE cardinality(ns) WHEN cardinality(keys) THEN false END, ARRAY[cardinality(keys)]);
    type      text;
    some_keys text[];
    known     text[];
    lookup    jsonb;
    i         integer;
BEGIN
    FOREACH i IN ARRAY CASE WHEN cardinality(ns) < cardinality(keys) THEN ns ELSE '{}' END LOOP
        claimed[i] := false;
    END LOOP;
    FOREACH type IN ARRAY @extschema@._inbox_types_in(types, ns) LOOP
        some_keys := ARRAY(SELECT keys[n] FROM unnest(ns) AS n WHERE types[n] = type);
        known := @extschema@._inbox_find_in_table(declared, type, some_keys);
        IF @extschema@._inbox_ring_name(declared, type) IS NOT NULL THEN
            known := known || @extschema@._inbox_find_in_ring(@extschema@._inbox_ring_name(declared, type), some_keys);
        END IF;
        CONTINUE WHEN known = '{}';
        lookup := jsonb_object(known, known);     -- a join of two arrays could compare each pair
        FOREACH i IN ARRAY ns LOOP
            claimed[i] := claimed[i] OR types[i] = type AND jsonb_exists(lookup, keys[i]);
        END LOOP;
    END LOOP;
    RETURN claimed;
END $$;

-- Whether one of the selected messages may be claimed or stored under one of these claim names.
CREATE OR REPLACE FUNCTION @extschema@._inbox_any_is_known_as(claim_names text[], keys text[], ns integer[])
RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    name      text;
    some_keys text[];
BEGIN
    FOREACH name IN ARRAY claim_names LOOP
        some_keys := ARRAY(SELECT keys[n] FROM unnest(ns) AS n);
        PERFORM FROM unnest(some_keys) AS k (key)
        WHERE @extschema@._inbox_is_stream_name(name) AND coalesce(
            (SELECT true FROM @extschema@.sequential_inbox_idempotence c
                WHERE c.message_type = @extschema@._inbox_type_of(name) AND c.idempotence_id = k.key),
            (SELECT true FROM @extschema@.sequenced_message m
                WHERE m.message_type = @extschema@._inbox_type_of(name) AND m.idempotence_id = k.key LIMIT 1));
        IF FOUND OR @extschema@._inbox_find_in_ring(name, some_keys) <> '{}' THEN
            RETURN true;
        END IF;
    END LOOP;
    RETURN false;
END $$;

-- Does _inbox_insert_claim() for the selected messages, which _inbox_are_claimed() has not found, sorted by key. Those
-- whose state is PROCESSED are marked so. Raises unique_violation if another transaction has claimed one since. Expects
-- the gate, and the instances to be locked.
CREATE OR REPLACE FUNCTION @extschema@._inbox_insert_claims(
    declared @extschema@.sequence_type, types text[], keys text[], instances bigint[], ns integer[], states text[])
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    now       timestamptz := clock_timestamp();
    in_ring   boolean := declared.name IS NULL
        OR @extschema@._inbox_is_stream(declared.ordering, declared.required_types);
    type      text;
    some_keys text[];
    failures  integer[];
BEGIN
    FOREACH type IN ARRAY CASE WHEN in_ring THEN @extschema@._inbox_types_in(types, ns) ELSE '{}' END LOOP
        SELECT array_agg(c.key), array_agg(c.attempts) INTO some_keys, failures
        FROM (
            SELECT keys[p.n] COLLATE "C", CASE WHEN declared.name IS NOT NULL AND p.state <> 'PROCESSED' THEN 0 END
            FROM unnest(ns, states) AS p (n, state) WHERE types[p.n] = type ORDER BY 1) AS c (key, attempts);
        PERFORM @extschema@._inbox_insert_new_claims(@extschema@._inbox_ring_name(declared, type), some_keys, failures);
    END LOOP;
    IF NOT in_ring THEN
        INSERT INTO @extschema@.sequential_inbox_idempotence (
            message_type, idempotence_id, sequence_instance_id, processed_at)
        SELECT types[p.n], keys[p.n], instances[p.n], CASE p.state WHEN 'PROCESSED' THEN now END
        FROM unnest(ns, states) AS p (n, state)
        WHERE @extschema@._inbox_has_unique_key('@extschema@.sequential_inbox_idempotence')
        ORDER BY types[p.n] COLLATE "C", keys[p.n] COLLATE "C";
    END IF;
END $$;

-- Does _inbox_mark_processed() for messages of one type. Expects their instances or records to be locked.
CREATE OR REPLACE FUNCTION @extschema@._inbox_mark_all_processed(
    declared @extschema@.sequence_type, type text, keys text[], stored_since timestamptz)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    now      timestamptz := clock_timestamp();
    in_table text[] := @extschema@._inbox_find_in_table(declared, type, keys);
    key      text;
BEGIN
    -- With "= ANY (keys)", a plan that was made for an empty table would read all claims of the type.
    FOREACH key IN ARRAY in_table LOOP
        UPDATE @extschema@.sequential_inbox_idempotence c SET processed_at = now
        WHERE c.message_type = type AND c.idempotence_id = key;
    END LOOP;
    IF in_table <> '{}' THEN
        keys := ARRAY(SELECT unnest(keys) EXCEPT SELECT unnest(in_table));
    END IF;
    IF @extschema@._inbox_ring_name(declared, type) IS NOT NULL THEN
        PERFORM @extschema@._inbox_renew_old_claims(@extschema@._inbox_ring_name(declared, type), keys, stored_since);
    END IF;
END $$;

-- Looks at up to batch_size claims of a stream's message type, beginning after the id `after`, and deletes the expired
-- ones. Returns their number, and the last id that it has looked at, or NULL if it has reached the end. Locks only the
-- claims that it deletes.
-- Access: operator.
CREATE OR REPLACE FUNCTION @extschema@._inbox_expire_claim_range(
    type text, after text, claimed_before timestamptz, batch_size integer, OUT removed bigint, OUT last text)
LANGUAGE plpgsql AS $$
DECLARE
    old text[];
BEGIN
    SELECT CASE WHEN count(*) = batch_size THEN max(c.idempotence_id) END,
        array_agg(c.idempotence_id)
            FILTER (WHERE coalesce(c.processed_at, c.created_at) < claimed_before AND NOT EXISTS (
            SELECT FROM @extschema@.sequenced_message m
            WHERE m.message_type = type AND m.idempotence_id = c.idempotence_id AND m.sequence_instance_id IS NOT NULL))
    INTO last, old
    FROM (
        SELECT o.* FROM @extschema@.sequential_inbox_idempotence o
        WHERE o.message_type = type AND o.idempotence_id > after
        ORDER BY o.idempotence_id
        LIMIT batch_size) AS c;
    -- The range limits the index scan if the plan uses "= ANY" only as a filter.
    DELETE FROM @extschema@.sequential_inbox_idempotence c
    WHERE c.message_type = type AND c.idempotence_id BETWEEN old[1] AND old[cardinality(old)]
      AND c.idempotence_id = ANY (old)
      AND coalesce(c.processed_at, c.created_at) < claimed_before;
    GET DIAGNOSTICS removed = ROW_COUNT;
END $$;

-- Deletes the expired claims of streams from sequential_inbox_idempotence. An index on their age would slow down every
-- claim in this table. Instead, each call looks at two batches for each type: the lowest ids, which are the oldest if
-- ids grow, and the next part of a scan through all ids, whose progress is in _inbox_expiry_cursor.
--
-- Returns whether at least a tenth of a batch had expired. Housekeeping then calls it again, so expired rows never take
-- more than about that share of the table. Locks the expired claims and the cursor's row.
-- Access: operator.
CREATE OR REPLACE FUNCTION @extschema@._inbox_expire_stream_claims(batch_size integer) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    now            timestamptz := clock_timestamp();
    ring_retention interval := @extschema@._inbox_read_setting('claim_retention');
    stream         record;
    part           record;
    more           boolean := false;
BEGIN
    FOR stream IN
        SELECT coalesce(t.message_type, s.name) AS type, c.idempotence_id AS cursor,
            now - greatest(ring_retention,
                @extschema@._inbox_stream_retention(s.ordering, s.required_types, s.retention)) AS before
        FROM @extschema@.sequence_type s
        LEFT JOIN @extschema@.sequence_message_type t ON t.sequence_name = s.name
        LEFT JOIN @extschema@._inbox_expiry_cursor c ON c.message_type = coalesce(t.message_type, s.name)
        WHERE @extschema@._inbox_is_stream(s.ordering, s.required_types)
          AND (t.message_type IS NOT NULL
              OR NOT EXISTS (SELECT FROM @extschema@.sequence_message_type o WHERE o.message_type = s.name))
        ORDER BY 1
    LOOP
        part := @extschema@._inbox_expire_claim_range(stream.type, '', stream.before, batch_size);
        more := more OR part.removed * 10 >= batch_size;
        CONTINUE WHEN part.last IS NULL;
        part := @extschema@._inbox_expire_claim_range(
            stream.type, coalesce(stream.cursor, part.last), stream.before, batch_size);
        more := more OR part.removed * 10 >= batch_size;
        INSERT INTO @extschema@._inbox_expiry_cursor (message_type, idempotence_id) VALUES (stream.type, part.last)
        ON CONFLICT (message_type) DO UPDATE SET idempotence_id = EXCLUDED.idempotence_id;
    END LOOP;
    RETURN more;
END $$;
