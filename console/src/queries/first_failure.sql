-- When the messages with the ids $1 first failed with an error of the group $2: not after `time`, which is `latest` to
-- the minute, and not before `earliest`. A message that was only postponed has not failed.
--
-- The two differ for two reasons:
--
-- * A message keeps its last 10 failures. If it has lost some, and its record does not begin with another error, the
--   first one can be as old as the message.
-- * Grouping an error is slow, so only the 100 messages that failed first are read. The oldest failure of the next one,
--   whatever its error, is the limit for all others.
--
-- Follows: shared/unprocessed.sql shared/messages.sql
-- Example: EXECUTE q('{2, 4}', 'card refused');

, oldest AS (
    SELECT r.id, r.attempts, r.errors, r.created_at, r.state_changed_at,
        least(r.state_changed_at, (r.errors -> -1 ->> 'at')::timestamptz,
            CASE WHEN r.attempts > jsonb_array_length(r.errors) THEN r.created_at END) AS since
    FROM sequenced_message r
    WHERE r.id = ANY ($1) AND (r.attempts > 0 OR r.last_error IS NOT NULL)
    ORDER BY since, r.id LIMIT 101),

inspected AS (
    SELECT least(h.first, r.state_changed_at) AS first, r.created_at,
        -- Entries that are no attempts, such as conflicts, also push failures out of a full record.
        r.attempts > CASE WHEN h.entries < 10 THEN h.entries ELSE h.alike END
            AND (h.alike = 0 OR h.oldest_alike = h.entries) AS is_cut
    FROM (SELECT * FROM oldest o ORDER BY o.since, o.id LIMIT 100) AS r
    CROSS JOIN LATERAL (
        SELECT jsonb_array_length(r.errors) AS entries, count(*) AS alike, max(f.place) AS oldest_alike,
            min((f.failure ->> 'at')::timestamptz) AS first
        FROM jsonb_array_elements(r.errors) WITH ORDINALITY AS f (failure, place)
        -- The error_line and error_group of the view `message`, for an earlier failure.
        CROSS JOIN LATERAL (SELECT f.failure ->> 'error' AS last_error) AS m
        CROSS JOIN error_pattern p
        CROSS JOIN LATERAL (
            SELECT coalesce(nullif(regexp_replace(CASE
                WHEN p.shows_values THEN split_part(ltrim(left(m.last_error, 300), E' \r\n'), E'\n', 1)
                ELSE _inbox_error_headline(m.last_error)
            END, p.module_path, '\1', 'g'), ''), 'no error') AS error_line) AS e
        WHERE left(translate(regexp_replace(regexp_replace(translate(e.error_line, '_', E'\n'),
            p.meaningful, '_\&_', 'g'), p.value, '#', 'g'), E'\n_', '_'), 200) = $2) AS h)

SELECT min(i.first) AS time, to_char(min(i.first) AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI') AS latest,
    to_char(least(min(i.first), min(i.created_at) FILTER (WHERE i.is_cut),
        (SELECT o.since FROM oldest o ORDER BY o.since OFFSET 100)) AT TIME ZONE 'UTC',
        'YYYY-MM-DD HH24:MI') AS earliest
FROM inspected i HAVING count(*) > 0;
