-- Looking up packed claims. To save space, housekeeping replaces old rows of the claim tables with hashes. sql/ring.md
-- explains this, and packing.sql does it.
--
-- The ring is the three claim tables, of which one takes the new claims. In a rotation, housekeeping truncates the
-- oldest table, and makes it the one for new claims. The ring's generation is the number of its rotations.
--
-- A packed claim is a hash of 12 bytes. A run is a sorted set of hashes in one table, inbox_packed_N. Each row of that
-- table is a page with some hundred hashes, and a hash's first bytes say which page has it. Two shortcuts keep a new
-- message from reading hashes: the claim names of a run, which list its consumers and types, and the fingerprints of a
-- page, which are two bytes of each hash. They can only say "not here". After a match, or if they are NULL, the hashes
-- decide.
--
-- Runs never change. That has two consequences:
--
--   * A packed claim cannot be deleted. To "give it back", so that its message can run again, we write a row into
--     inbox_claim_returned. That row says that the claim does not count in runs of an older generation of the ring,
--     so it does not matter whether a run is being made or merged meanwhile.
--   * If a claim has attributes, attempts or a time of processing, those are kept in a row of inbox_claim_kept.
--
-- The oldest table of the ring may be packed at any time, so its claims are changed and given back like packed ones.

-- Returns the bytes of a text in UTF-8, so that its hash stays the same if a dump is restored into another encoding.
-- Some texts cannot be converted, such as arbitrary bytes in a SQL_ASCII database. For those, this returns their own
-- bytes, after a byte that UTF-8 never uses.
CREATE OR REPLACE FUNCTION @extschema@._inbox_portable_bytes(value text) RETURNS bytea
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN convert_to(value, 'UTF8');
EXCEPTION
    WHEN character_not_in_repertoire OR untranslatable_character THEN
        RETURN decode('ff', 'hex') || convert_to(value, getdatabaseencoding());
END $$;

-- Returns the hash of a claim. With 12 bytes, the chance that a new message has the hash of one of a billion claims is
-- about 1 in 10^20. The salt is secret, because ids may be personal data.
CREATE OR REPLACE FUNCTION @extschema@._inbox_hash(salt uuid, type text, key text) RETURNS bytea
LANGUAGE sql STABLE
RETURN substring(sha256(uuid_send(salt) || CASE getdatabaseencoding()
    WHEN 'UTF8' THEN convert_to(type, 'UTF8') || decode('00', 'hex') || convert_to(key, 'UTF8')
    ELSE @extschema@._inbox_portable_bytes(type) || decode('00', 'hex') || @extschema@._inbox_portable_bytes(key)
END) FOR 12);

-- Returns the first 4 bytes of a hash, as a number below 2^32.
CREATE OR REPLACE FUNCTION @extschema@._inbox_prefix(hash bytea) RETURNS bigint
LANGUAGE sql IMMUTABLE RETURN get_byte(hash, 0) * 16777216::bigint + get_byte(hash, 1) * 65536 + get_byte(
    hash, 2) * 256 + get_byte(hash, 3);

CREATE OR REPLACE FUNCTION @extschema@._inbox_page(hash bytea, pages bigint) RETURNS bigint
LANGUAGE sql IMMUTABLE RETURN @extschema@._inbox_prefix(hash) * pages / 4294967296;

CREATE OR REPLACE FUNCTION @extschema@._inbox_fingerprint(hash bytea) RETURNS bytea
LANGUAGE sql IMMUTABLE RETURN substring(hash FROM 11);

-- Whether the fingerprints of a page include the given one, or NULL if the page has no fingerprints. A plain position()
-- is cheaper, so callers try that first. But half of its matches span two neighbouring fingerprints, and each such
-- false match would make the caller read the hashes, usually from disk.
CREATE OR REPLACE FUNCTION @extschema@._inbox_has_fingerprint(fingerprints bytea, fingerprint bytea) RETURNS boolean
LANGUAGE plpgsql IMMUTABLE STRICT AS $$
DECLARE
    place integer;
BEGIN
    LOOP
        place := position(fingerprint IN fingerprints);
        EXIT WHEN place = 0 OR place % 2 = 1;
        fingerprints := substring(fingerprints FROM place + 1);
    END LOOP;
    RETURN place > 0;
END $$;

-- Whether a hash is among the hashes of its page. Hashes are sorted and evenly spread, so this can estimate where it
-- would be, and reads only the 40 hashes around that place, which are usually in one block. If the estimate is wrong,
-- it reads the whole page.
CREATE OR REPLACE FUNCTION @extschema@._inbox_page_has(hashes bytea, hash bytea, pages bigint) RETURNS boolean
LANGUAGE plpgsql IMMUTABLE STRICT AS $$
DECLARE
    guess integer := (@extschema@._inbox_prefix(hash) * pages % 4294967296) * (length(hashes) / 12) / 4294967296;
    part  bytea := substring(hashes FROM 1 + 12 * (guess - 20) FOR 12 * 40);
BEGIN
    RETURN position(hash IN CASE
        WHEN hash BETWEEN substring(part FOR 12) AND substring(part FROM length(part) - 11) THEN part
            ELSE hashes END) > 0;
END $$;

-- Creates _inbox_search_run(), which returns the subscripts of the wanted hashes that a run has. The function is
-- generated so that each of the 20 tables has statements of its own, whose plans are cached. For a single hash,
-- starting the statement takes longer than running it, so that case has a simpler one.
DO $$
DECLARE
    one text := $case$
        WHEN %s THEN
            SELECT CASE WHEN position(fingerprint IN p.fingerprints) = 0 THEN ''
                WHEN NOT @extschema@._inbox_has_fingerprint(p.fingerprints, fingerprint) THEN ''
                ELSE p.hashes END INTO candidates
            FROM @extschema@.inbox_packed_%1$s p WHERE p.page = place;$case$;
    many text := $case$
        WHEN %s THEN answers := ARRAY(
            SELECT (
                SELECT CASE WHEN position(@extschema@._inbox_fingerprint(hash) IN p.fingerprints) = 0 THEN false
                    WHEN NOT @extschema@._inbox_has_fingerprint(p.fingerprints, @extschema@._inbox_fingerprint(hash))
                        THEN false
                    ELSE @extschema@._inbox_page_has(p.hashes, hash, pages) END
                FROM @extschema@.inbox_packed_%1$s p WHERE p.page = @extschema@._inbox_page(hash, pages))
            FROM (SELECT unnest(wanted)) AS w (hash));$case$;
BEGIN
    EXECUTE format($create$
        CREATE OR REPLACE FUNCTION @extschema@._inbox_search_run(run integer, pages bigint, wanted bytea[])
        RETURNS integer[]
        LANGUAGE plpgsql STABLE AS $body$
        DECLARE
            place       bigint;
            fingerprint bytea;
            candidates  bytea;
            answers     boolean[];
        BEGIN
            IF cardinality(wanted) = 1 THEN
                place := @extschema@._inbox_page(wanted[1], pages);
                fingerprint := @extschema@._inbox_fingerprint(wanted[1]);
                CASE run %s END CASE;
                IF candidates = '' THEN
                    RETURN '{}';
                END IF;
                answers := ARRAY[@extschema@._inbox_page_has(candidates, wanted[1], pages)];
            ELSE
                CASE run %s END CASE;
            END IF;
            IF array_position(answers, NULL) IS NOT NULL THEN     -- a page is missing
                PERFORM @extschema@._inbox_check_snapshot(('@extschema@.inbox_packed_' || run)::regclass);
            END IF;
            RETURN array_positions(answers, true);
        END $body$ $create$,
        (SELECT string_agg(format(one, i), '') FROM generate_series(0, 19) AS i),
        (SELECT string_agg(format(many, i), '') FROM generate_series(0, 19) AS i));
END $$;

-- Of the given messages, returns those that have a packed claim, and between which times it was made. The caller has
-- locked inbox_claim_ring, so no table is emptied meanwhile. Without force_generic_plan, Postgres would plan the
-- statement at each call, which takes longer than running it.
CREATE OR REPLACE FUNCTION @extschema@._inbox_find_packed(type text, keys text[])
RETURNS TABLE (key text, claimed_from timestamptz, claimed_to timestamptz)
LANGUAGE plpgsql STABLE SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    run      record;
    salt     uuid;
    hashes   bytea[];
    n        integer;
    is_found boolean[];     -- after a restore, two runs can have the same claim
BEGIN
    -- "id >= 0" is always true, but lets the planner use the index. With enable_seqscan off, reading the whole table
    -- would look so expensive that Postgres would JIT-compile the query at each call.
    FOR run IN
        SELECT r.id, r.pages, r.generation, r.claimed_from, r.claimed_to FROM @extschema@.inbox_claim_run r
        WHERE r.id >= 0 AND r.state = 'READY' AND (type = ANY (r.names)) IS NOT FALSE
    LOOP
        IF hashes IS NULL THEN
            SELECT o.salt INTO salt FROM @extschema@.inbox_claim_ring o ORDER BY o.generation DESC LIMIT 1;
            FOREACH key IN ARRAY keys LOOP
                hashes := array_append(hashes, @extschema@._inbox_hash(salt, type, key));
            END LOOP;
        END IF;
        FOREACH n IN ARRAY @extschema@._inbox_search_run(run.id, run.pages, hashes) LOOP
            CONTINUE WHEN is_found[n]
                OR (SELECT b.generation > run.generation FROM @extschema@.inbox_claim_returned b
                    WHERE b.hash = hashes[n]);
            is_found[n] := true;
            key := keys[array_lower(keys, 1) + n - 1];
            claimed_from := run.claimed_from;
            claimed_to := run.claimed_to;
            RETURN NEXT;
        END LOOP;
    END LOOP;
END $$;

-- Whether a message has a packed claim. Waits while another transaction is giving that claim back.
--
-- A packed claim has no row whose lock could show that. The other transaction therefore holds an advisory lock, in
-- shared mode, so that such transactions do not wait for each other. The first key of the lock is 1768841080, "inbx" in
-- ASCII. The second key is only the first byte of the hash, because a transaction can give back more claims than the
-- server can store locks.
CREATE OR REPLACE FUNCTION @extschema@._inbox_is_packed(type text, key text) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    hash    bytea;
    is_free boolean;
    probe   bytea;
BEGIN
    IF NOT EXISTS (SELECT FROM @extschema@._inbox_find_packed(type, ARRAY[key])) THEN
        RETURN false;
    END IF;
    hash := (SELECT @extschema@._inbox_hash(r.salt, type, key) FROM @extschema@.inbox_claim_ring r
        ORDER BY r.generation DESC LIMIT 1);
    IF @extschema@._inbox_keeps_snapshot() THEN
        -- This raises 40001 if the claim was given back after the snapshot of this transaction.
        INSERT INTO @extschema@.inbox_claim_returned AS b (hash, generation) VALUES (hash, -1) ON CONFLICT DO NOTHING
        RETURNING b.hash INTO probe;
        DELETE FROM @extschema@.inbox_claim_returned b WHERE b.hash = probe;
        RETURN true;
    END IF;
    -- The end of this block releases the lock, however it ends. pg_advisory_unlock() would not run after a timeout.
    BEGIN
        is_free := pg_try_advisory_xact_lock(1768841080, get_byte(hash, 0));
        IF NOT is_free THEN
            PERFORM pg_advisory_xact_lock(1768841080, get_byte(hash, 0));
        END IF;
        RAISE SQLSTATE 'INBOX';
    EXCEPTION
        WHEN SQLSTATE 'INBOX' THEN NULL;
    END;
    RETURN is_free OR EXISTS (SELECT FROM @extschema@._inbox_find_packed(type, ARRAY[key]));
END $$;

-- Makes sure that a packed claim, or one in the ring's oldest table, has a row in inbox_claim_kept, where it can be
-- changed. Returns false if there is no such claim. Another transaction that wants to change or delete the same claim
-- waits until this one ends. Expects inbox_claim_ring to be locked against rotation, and locks that row.
CREATE OR REPLACE FUNCTION @extschema@._inbox_keep_claim(type text, key text, oldest_table integer) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    claim @extschema@.inbox_claim_kept;
BEGIN
    INSERT INTO @extschema@.inbox_claim_kept (consumer, message_id) VALUES (type, key) ON CONFLICT DO NOTHING;
    IF NOT FOUND THEN
        PERFORM FROM @extschema@.inbox_claim_kept c WHERE c.consumer = type AND c.message_id = key FOR UPDATE;
        RETURN FOUND;
    END IF;
    EXECUTE format(
        'SELECT c.claimed_at, c.attributes, c.processed_at, c.attempts
         FROM @extschema@.inbox_claim_%s c WHERE c.consumer = $1 AND c.message_id = $2', oldest_table)
    INTO claim.claimed_at, claim.attributes, claim.processed_at, claim.attempts USING type, key;
    IF claim.claimed_at IS NULL THEN
        SELECT p.claimed_from INTO claim.claimed_at FROM @extschema@._inbox_find_packed(type, ARRAY[key]) AS p;
    END IF;
    IF claim.claimed_at IS NULL THEN
        DELETE FROM @extschema@.inbox_claim_kept c WHERE c.consumer = type AND c.message_id = key;
        RETURN false;
    END IF;
    UPDATE @extschema@.inbox_claim_kept c SET
        claimed_at = claim.claimed_at, attributes = claim.attributes, processed_at = claim.processed_at,
        attempts = claim.attempts
    WHERE c.consumer = type AND c.message_id = key;
    RETURN true;
END $$;

-- Notes in inbox_claim_returned that an old claim was given back in this generation of the ring. Expects
-- inbox_claim_ring to be locked against rotation, and the claim's row in inbox_claim_kept to be locked. Takes the
-- advisory lock of its hash in shared mode.
CREATE OR REPLACE FUNCTION @extschema@._inbox_return_packed(type text, key text, generation bigint) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    hash bytea := (
        SELECT @extschema@._inbox_hash(r.salt, type, key) FROM @extschema@.inbox_claim_ring r ORDER BY r.generation DESC
        LIMIT 1);
BEGIN
    IF hash IS NULL THEN     -- a ring without its row has packed nothing
        RETURN;
    END IF;
    PERFORM pg_advisory_xact_lock_shared(1768841080, get_byte(hash, 0));     -- see _inbox_is_packed()
    INSERT INTO @extschema@.inbox_claim_returned AS b (hash, generation) VALUES (hash, generation)
    ON CONFLICT ON CONSTRAINT inbox_claim_returned_pkey DO UPDATE SET generation = EXCLUDED.generation;
END $$;
