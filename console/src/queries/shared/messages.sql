-- What the console derives from a stored message. The shared files have the views that it would create, if it added
-- objects to the database. A query that needs them follows unprocessed.sql and this file, and continues their WITH
-- clause.
--
-- PostgreSQL inlines each view, so a column costs nothing unless a query evaluates it for a row. A volatile function
-- would prevent that.

-- How errors are shown, and the regular expressions that sort them into groups.
, error_pattern AS NOT MATERIALIZED (
    SELECT
        -- An error can quote the payload. Unless this is true, no query may show or search more than its headline.
        (SELECT current_setting('inbox_console.show_payloads', true) = 'true') IS TRUE AS shows_values,

        -- The path before an error's class, and all of our own class Permanent. They would push its text out of sight.
        $re$^(?:[\w.]+[.$])?Permanent: |(^|\()(?:[a-z_]\w*\.)+(?=[A-Z][\w$]*(?:[:)]|$))$re$ AS module_path,

        -- The parts of an error that look like values, but tell causes apart: a 503 is retried, and a 422 is not.
        -- A short number after a word like "status".
        $re$([Ss]tatus|STATUS|[Cc]ode|CODE|[Hh]ttp|HTTP(/[0-9.]+)?|[Ee]rrno|[Ee]rror|[Rr]esponse$re$
            || $re$|returned|answered|responded( with)?)[^[:alnum:]/.]{1,4}\d{1,3}\M$re$
            -- An HTTP error at the start, before a reason phrase, in brackets, or as an outcome.
            || $re$|^[45]\d\d\M|\m[45]\d\d \(?[A-Z][a-z]|[[(<](?=[45]\d\d[])>])$re$
            || $re$|(failed( with)?|got|Exception|->)[^[:alnum:]/.]{1,4}[45]\d\d\M$re$
            || $re$|(SQLSTATE|SQLState|sqlstate)\W{1,3}[0-9A-Z]{5}\M$re$
            -- The quote that opens the error itself, as in Error("timeout") or {"message": "timeout"}.
            || $re$|(^|(Error|Exception)\(|(code|detail|error|message|reason|status|type)["']: ?)["']$re$
            -- The quote that closes a key of JSON.
            || $re$|["'](?=: ?["'{[0-9])$re$ AS meaningful,

        -- The parts of an error that differ from message to message.
        -- A quoted text. It may have lost its end, and an apostrophe is no quote.
        $re$\Y"[^"_]*("\Y|$)|\Y'([^'_]|\y'\y)*('\Y|$)|\Y`[^`_]*`\Y$re$
            -- The same in double and single curly quotes, if the encoding has them. They are bytes of UTF-8 here: a
            -- LATIN1 database refuses a statement with the characters, and Unicode escapes match only in UTF-8.
            || (SELECT CASE WHEN getdatabaseencoding() ~ 'UTF8|SQL_ASCII|WIN125|WIN874|EUC'
                THEN convert_from($re$|\342\200\234[^\342\200\235_]*\342\200\235$re$, 'UTF8')
                    || convert_from($re$|\342\200\230[^\342\200\231_]*\342\200\231$re$, 'UTF8')
                ELSE '' END)
            -- An email address.
            || $re$|\m[[:alnum:].+\n-]+@[[:alnum:].-]*[[:alnum:]]$re$
            -- A word with a digit, such as an id or a time.
            || $re$|\m[[:alnum:]-]*[0-9][[:alnum:]-]*\M$re$ AS value),

-- The stored messages, with what the console derives from each row.
message AS NOT MATERIALIZED (
    SELECT m.id, m.kind, m.name, m.message_type, m.type, m.idempotence_id, m.sequence_instance_id, m.position,
        m.state, m.status, m.created_at, m.state_changed_at, m.attempts, m.next_attempt_at, m.waits_for, m.payload_size,
        m.leased_until, m.lease_expired_at, m.invalid, m.rejected_because, m.paused, m.skipped_by, m.skip_reason,

        -- The producer's type. A sequence that shares types stores them as "TYPE (sent to SEQUENCE)": see
        -- sql/ordering/stored_types.sql. Queries join by message_type, and return only bare types.
        split_part(m.message_type, ' (sent to ', 1) AS bare_type,

        -- Its sequence, if the type alone does not tell it from another sequence's message.
        CASE WHEN m.kind = 'sequence' AND (m.message_type LIKE '% (sent to %' OR m.message_type IN (
            SELECT split_part(t.message_type, ' (sent to ', 1) FROM sequence_message_type t
            WHERE t.message_type LIKE '% (sent to %')) THEN m.name END AS sharer,

        -- The start of its error, or its headline.
        regexp_replace(
            CASE WHEN p.shows_values THEN left(m.last_error, 500) ELSE _inbox_error_headline(m.last_error) END,
            p.module_path, '\1', 'g') AS last_error,

        CASE WHEN m.leased_until IS NULL THEN m.status ELSE 'leased' END AS shown_status,

        -- A second status by which a filter finds it.
        CASE
            WHEN m.invalid THEN 'invalid'
            WHEN m.status = 'retry' OR m.status = 'overdue' AND m.leased_until IS NULL
                AND (m.forgiven_attempts = 0 OR m.attempts > m.forgiven_attempts) THEN 'retrying'
        END AS flag,

        -- Its context, also if it is invalid and stored outside of it.
        coalesce(m.context_id, (SELECT r.invalid ->> 'context' FROM sequenced_message r WHERE r.id = m.id))
            AS context_id,

        -- How a form names it. An action leaves it alone if it has changed since.
        concat_ws('/', m.id, extract(epoch FROM m.state_changed_at)) AS target,

        -- Whether it has failed because it crashed a process: a lease expired that it had alone.
        m.state = 'FAILED' AND m.attempts > 0
            AND (SELECT r.leased_alone AND r.leased_until IS NULL FROM sequenced_message r WHERE r.id = m.id)
            AS is_poison,

        -- Whether it is a dead letter under a substitute id, because its own was missing or unusable.
        m.status = 'dead' AND d.has_substitute_id AS lacks_id,

        -- Whether it is any other failure or dead letter whose payload was omitted, as inbox_fail allows.
        (m.status = 'dead' OR m.state = 'FAILED' AND m.attempts > 0) AND m.payload_size IS NULL
            AND NOT d.has_substitute_id
            AND (SELECT NOT r.is_tombstone FROM sequenced_message r WHERE r.id = m.id) AS lacks_payload,

        -- The start of the first line of its error: as a page shows it, and as it is grouped. Neither is ever empty,
        -- which in a filter means all errors.
        left(e.error_line, 200) AS headline,
        e.error_line,

        -- That line, with # for each value. It is cut after that, so that the length of a value does not decide where
        -- it ends. Lookbehinds would double the time. Instead, underscores around a meaningful part keep it from being
        -- a value, and meanwhile line breaks stand in for the text's own underscores.
        --
        -- failure_groups.sql and first_failure.sql group lines that are no row of this view, so they repeat this
        -- expression. A test compares the copies.
        left(translate(regexp_replace(regexp_replace(translate(e.error_line, '_', E'\n'),
            p.meaningful, '_\&_', 'g'), p.value, '#', 'g'), E'\n_', '_'), 200) AS error_group
    -- With CROSS JOIN, the planner would copy the expressions of all columns for each join, which takes milliseconds.
    FROM stored_message m, error_pattern p,
    LATERAL (
        SELECT m.idempotence_id ^@ 'invalid:' AND length(m.idempotence_id) = 72 AS has_substitute_id,
            CASE
                WHEN m.attempts = 0 AND m.status NOT IN ('dead', 'skipped') THEN 'postponed'
                WHEN (SELECT has_column_privilege('sequenced_message', 'last_error', 'SELECT')) THEN 'no error'
                ELSE 'Only operators can read the error'
            END AS no_error) AS d,
    LATERAL (
        SELECT coalesce(nullif(regexp_replace(CASE
            WHEN p.shows_values THEN split_part(ltrim(left(m.last_error, 300), E' \r\n'), E'\n', 1)
            ELSE _inbox_error_headline(m.last_error)
        END, p.module_path, '\1', 'g'), ''), d.no_error) AS error_line) AS e)
