-- Packed claims (G1, G8, G9). sql/ring.md explains them. The table of new claims counts as full with the first claim.
\a \t
UPDATE inbox_setting SET value = '0' WHERE name = 'claim_table_size';
CREATE PROCEDURE pack(rotations integer) LANGUAGE plpgsql AS $$
BEGIN
    FOR i IN 1..rotations LOOP
        PERFORM inbox_claim('other', gen_random_uuid());
        COMMIT;
        FOR step IN 1..5 LOOP
            PERFORM inbox_housekeeping();
            COMMIT;
        END LOOP;
    END LOOP;
END $$;
SELECT inbox_declare_sequence('customer', ordering => 'arrival');
SELECT inbox_claim('packer', id) FROM unnest('{plain,annotated,released,failed}'::text[]) AS id;
SELECT inbox_annotate('packer', 'annotated', '{"a": 1}');
SELECT decision FROM inbox_receive('customer', 'event', 'context');
CALL pack(4);

-- They are no rows any more, except for the attributes, but they still protect.
SELECT id2, attributes FROM inbox_claims WHERE id1 IN ('packer', 'customer');
SELECT id, inbox_claim('packer', id), inbox_try_claim('packer', id) FROM unnest('{plain,annotated,released,failed}'::text[]) AS id;
SELECT inbox_claim_batch('packer', '{plain,new,annotated}');
SELECT decision FROM inbox_receive('customer', 'event', 'context');
SELECT kind, state, claimed_at < (attributes ->> 'claimed_before')::timestamptz AS has_range FROM inbox_lookup('packer', 'plain');
SELECT kind, state, attributes FROM inbox_lookup('packer', 'annotated');
SELECT kind, state FROM inbox_lookup('customer', 'event');
SELECT inbox_annotate('packer', 'annotated', '{"b": 2}'), inbox_annotate('packer', 'plain', '{"late": true}'), inbox_annotate('packer', 'unknown', '{}');
SELECT id2, attributes FROM inbox_claims WHERE id1 = 'packer' ORDER BY id2 COLLATE "C";
BEGIN ISOLATION LEVEL REPEATABLE READ;
SELECT inbox_claim('packer', 'plain'), inbox_claim_batch('packer', '{released,newer}');
COMMIT;
-- A packed claim still counts under another ordering.
SELECT inbox_declare_sequence('customer', messages => '[{"type": "customer"}]', ordering => 'conditions');
SELECT decision FROM inbox_receive('customer', 'event', 'context');
SELECT inbox_declare_sequence('customer', ordering => 'arrival');

-- A claim that was given back does not count, also after its run was merged. A new one does.
SELECT inbox_release('packer', 'released'), inbox_release('packer', 'released'), inbox_release('packer', 'annotated'),
    (error_of($$SELECT inbox_fail('packer', 'failed')$$)).state, inbox_release('packer', 'failed'), inbox_fail('packer', 'failed', error => 'broken');
CALL pack(4);
SELECT inbox_claim('packer', 'released'), inbox_claim('packer', 'released'), inbox_claim('packer', 'failed'), inbox_claim('packer', 'annotated');
CALL pack(4);
SELECT id, inbox_claim('packer', id) FROM unnest('{plain,annotated,released,failed}'::text[]) AS id;
SELECT count(*) < 20 AS has_room, sum(claims) > 15 AS is_packed, bool_or(sources IS NOT NULL) AS is_merged FROM inbox_claim_run;
SELECT * FROM inbox_check();

-- Claims that are given back share 256 locks, so a transaction cannot fill the server's lock table.
INSERT INTO inbox_claim_run (id, state, generation, claimed_from, claimed_to, claims, pages) VALUES (18, 'READY', 0, now(), now(), 20000, 70);
UPDATE inbox_claim_ring SET runs = _inbox_ready_runs();
SELECT _inbox_write_pages(18, 70, ARRAY(SELECT _inbox_hash(salt, 'many', n::text) FROM inbox_claim_ring, generate_series(1, 20000) AS n));
BEGIN;
SELECT count(*) FROM generate_series(1, 600) AS n WHERE inbox_release('many', n::text);
SELECT count(*) BETWEEN 1 AND 300 FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'advisory';
COMMIT;

-- A subscriber of a publication without these tables would lose claims.
SET client_min_messages = error;
CREATE PUBLICATION packer FOR TABLE inbox_claim_0, inbox_claim_1, inbox_claim_2, inbox_claim_ring;
CREATE TABLE ring_before AS SELECT generation FROM inbox_claim_ring;
CALL pack(2);
SELECT r.generation - b.generation AS rotations FROM inbox_claim_ring r, ring_before b;
DROP PUBLICATION packer;

-- After the retention, nothing is left.
UPDATE inbox_claim_run SET claimed_to = claimed_to - interval '15 days';
UPDATE inbox_claim_kept SET claimed_at = claimed_at - interval '15 days';
UPDATE inbox_claim_ring SET sealed_at = sealed_at - interval '15 days', oldest_sealed_at = oldest_sealed_at - interval '15 days';
CALL pack(1);
SELECT count(*) FILTER (WHERE claimed_to < now() - interval '14 days') FROM inbox_claim_run;
SELECT count(*) FROM inbox_claim_kept;

-- The table of an expired run is not emptied while the run is merged. A new run could take it, and would be lost at the end.
INSERT INTO inbox_claim_run (id, state, generation, claimed_from, claimed_to, claims, pages, sources, slices, merged)
    VALUES (18, 'READY', 0, '2000-01-01', '2000-01-01', 1, 1, NULL, NULL, NULL), (19, 'MERGING', 0, '2000-01-01', now(), 0, 9, '{18}', 9, 0);
UPDATE inbox_claim_ring SET runs = _inbox_ready_runs();
SELECT more FROM inbox_housekeeping(1);
SELECT id, state FROM inbox_claim_run WHERE id > 17 ORDER BY id;
CALL pack(5);
SELECT count(*) FROM inbox_claim_run WHERE id = 18;
UPDATE inbox_setting SET value = '64 MB' WHERE name = 'claim_table_size';
CALL pack(4);
UPDATE inbox_claim_run SET claimed_to = '2000-01-01';
SELECT rotated FROM inbox_housekeeping();
SELECT count(*) FROM inbox_claim_run;
CALL inbox_run_housekeeping();
SELECT count(*) FROM inbox_claim_returned;
