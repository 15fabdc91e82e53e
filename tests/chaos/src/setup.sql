-- The table for the handlers, and the checks.

SELECT inbox_declare_sequence('orders', '30 days', '[
    {"type": "orders/1"},
    {"type": "orders/2", "releaseCondition": {"predecessor": "orders/1"}},
    {"type": "orders/3", "releaseCondition": {"predecessor": "orders/2"}},
    {"type": "orders/4", "releaseCondition": {"predecessor": "orders/3"}}]');
SELECT inbox_declare_sequence('accounts', '30 days', '[
    {"type": "accounts/1"}, {"type": "accounts/2"}, {"type": "accounts/3"}, {"type": "accounts/4"}]', 'position');

-- An id is queue/step/context.
CREATE TABLE sent (id text PRIMARY KEY, fate text NOT NULL);
CREATE TABLE effect (id text NOT NULL, context text NOT NULL, seen text[] NOT NULL) INHERITS (handler);
CREATE INDEX ON effect (id);
CREATE INDEX ON effect (context);

CREATE FUNCTION type_of(id text) RETURNS text
RETURN CASE WHEN id LIKE 'plain/%' THEN 'plain' ELSE substring(id FROM '^[a-z]+/[0-9]+') END;

CREATE VIEW unclaimed AS
SELECT e.id FROM effect e
WHERE NOT EXISTS (SELECT FROM inbox_lookup(type_of(e.id), e.id) AS k WHERE k.state IN ('CLAIMED', 'PROCESSED'));

-- The broker's count leaves out the messages that a consumer has received and is still working on. This view has them.
CREATE VIEW under_way AS
SELECT s.id FROM sent s
WHERE NOT EXISTS (SELECT FROM effect e WHERE e.id = s.id)
    AND NOT EXISTS (SELECT FROM inbox_lookup(type_of(s.id), s.id) AS k WHERE k.state IS NOT NULL);

CREATE VIEW violation AS
SELECT
    CASE
        WHEN e.effects > 1 THEN 'more than one effect'
        WHEN e.effects = 1 THEN 'an effect without a claim'
        ELSE 'neither an effect nor an expected dead letter'
    END AS problem,
    format('%s (%s; the inbox has: %s %s)', s.id, s.fate, k.state, k.last_error) AS example
FROM sent s
CROSS JOIN LATERAL (SELECT count(*) AS effects FROM effect e WHERE e.id = s.id) AS e
LEFT JOIN LATERAL inbox_lookup(type_of(s.id), s.id) AS k ON true
WHERE (e.effects = 1 AND s.fate <> 'poison' AND k.state IN ('CLAIMED', 'PROCESSED')
    -- The test skips dead letters in the end, so that their successors can be processed.
    OR e.effects = 0 AND s.fate IN ('flaky', 'poison') AND k.state = 'SKIPPED'
        -- A handler or COMMIT that loses its connection uses an attempt too, which can be the last one.
        AND k.last_error ~* '^it fails on purpose$|connection') IS NOT TRUE
UNION ALL
SELECT 'out of order', format('%s did not see %s', later.id, earlier.id)
FROM effect later
JOIN effect earlier USING (context)
WHERE later.id NOT LIKE 'plain/%' AND earlier.id < later.id AND earlier.id <> ALL (later.seen)
UNION ALL
SELECT 'a handler started during a pause', example FROM ran_while_paused
UNION ALL
SELECT 'inbox_check()', c::text FROM inbox_check() AS c;
