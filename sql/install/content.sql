-- Keeps the content of messages out of pg_stats. ANALYZE copies values there, and keeps them after their rows are gone.
--
-- SET STATISTICS 0 stops the copying, but does not remove the values that are there. The only way for a table's owner
-- to remove them is to alter the column's type. Altering it to the same type needs no rewrite, but fails if a view
-- reads the column. This therefore replaces our views with stubs: dropping them would lose their privileges, and the
-- views that users have built on them. It must run before the script defines the real views again.
DO $$
DECLARE
    content record;
    stub    text;
BEGIN
    FOR content IN
        SELECT a.attrelid::regclass AS relation, a.attname AS name, a.attnum, a.attstattarget,
            concat(format_type(a.atttypid, a.atttypmod), ' COLLATE ' || nullif(a.attcollation, 0)::regcollation)
                AS type,
            EXISTS (
                SELECT FROM pg_stats s
                WHERE (s.schemaname, s.tablename, s.attname) = (n.nspname, c.relname, a.attname)
                  AND (s.most_common_vals IS NOT NULL OR s.histogram_bounds IS NOT NULL)) AS has_values
        FROM (VALUES
            ('{sequenced_message}'::text[],
                '{payload, message_key, headers, label, last_error, errors, invalid, skipped_by, skip_reason}'::name[]),
            ('{sequential_inbox_idempotence, inbox_claim_0, inbox_claim_1, inbox_claim_2, inbox_claim_kept}',
                '{attributes}')) AS l (tables, columns)
        CROSS JOIN unnest(l.tables) AS t (name)
        JOIN pg_class c ON c.oid = ('@extschema@.' || t.name)::regclass
        JOIN pg_namespace n ON n.oid = c.relnamespace
        JOIN pg_attribute a ON a.attrelid = c.oid AND a.attname = ANY (l.columns)
    LOOP
        IF to_regclass('pg_dist_partition') IS NOT NULL THEN     -- Citus cannot do this to a distributed table
            CONTINUE WHEN EXISTS (SELECT FROM pg_dist_partition p WHERE p.logicalrelid = content.relation);
        END IF;
        IF content.attstattarget IS DISTINCT FROM 0 THEN
            EXECUTE format('ALTER TABLE %s ALTER %I SET STATISTICS 0', content.relation, content.name);
        END IF;
        CONTINUE WHEN NOT content.has_values;
        BEGIN
            FOREACH stub IN ARRAY ARRAY(
                SELECT format('CREATE OR REPLACE VIEW %s AS SELECT %s', o.identity, string_agg(
                    format('NULL::%s %s AS %I', format_type(a.atttypid, a.atttypmod),
                        'COLLATE ' || nullif(a.attcollation, 0)::regcollation, a.attname), ', ' ORDER BY a.attnum))
                FROM @extschema@._inbox_objects() o
                JOIN pg_attribute a ON a.attrelid = o.id
                WHERE o.kind = 'VIEW' AND EXISTS (
                    SELECT FROM pg_rewrite r JOIN pg_depend d ON (d.classid, d.objid) = (r.tableoid, r.oid)
                    WHERE r.ev_class = o.id AND d.refobjid = content.relation AND d.refobjsubid = content.attnum)
                GROUP BY o.identity)
            LOOP
                EXECUTE stub;
            END LOOP;
            EXECUTE format('ALTER TABLE %s ALTER %I TYPE %s', content.relation, content.name, content.type);
        EXCEPTION     -- older releases of PostgreSQL report some dependent objects as an internal error
            WHEN feature_not_supported OR internal_error THEN
                RAISE WARNING 'pg_stats keeps old values of %.%', content.relation, content.name USING
                    DETAIL = format('Removing them failed: %s.', SQLERRM),
                    HINT = 'sql/rare-repairs.md says how to remove them.';
        END;
    END LOOP;
END $$;
