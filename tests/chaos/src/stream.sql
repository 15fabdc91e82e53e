-- The tables for the handlers, and the checks of the stream.

SELECT inbox_declare_sequence('customer', ordering => 'arrival');

-- An id is queue/step/customer. The steps are 1, 2, 3 ...
CREATE TABLE step (id text NOT NULL, customer text NOT NULL, earlier bigint NOT NULL) INHERITS (handler);
CREATE INDEX ON step (customer);

CREATE TABLE gate (is_open boolean NOT NULL);
INSERT INTO gate VALUES (false);

CREATE VIEW unclaimed AS
SELECT s.id FROM step s WHERE NOT EXISTS (SELECT FROM inbox_lookup('customer', s.id) AS k WHERE k.state IN ('CLAIMED', 'PROCESSED'));

CREATE VIEW violation AS
SELECT 'more than one effect' AS problem, id AS example FROM step GROUP BY id HAVING count(*) > 1
UNION ALL
SELECT 'out of order', format('%s came after %s others', id, earlier)
FROM step WHERE split_part(id, '/', 2)::bigint <> earlier + 1
UNION ALL
SELECT 'still in the inbox', format('%s (%s)', idempotence_id, state) FROM sequenced_message
UNION ALL
SELECT 'a handler started during a pause', example FROM ran_while_paused
UNION ALL
SELECT 'inbox_check()', c::text FROM inbox_check() AS c;
