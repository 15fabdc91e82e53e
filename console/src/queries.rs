//! The SQL of the console. It uses only objects that the reference describes, so it works with the
//! extension and with `inbox.sql`. Lists and counts read all stored messages; everything else is
//! found through indexes.

/// The status that the console shows for the row `m` of `inbox_messages`.
macro_rules! status {
    () => {
        "CASE WHEN m.leased_until IS NULL THEN m.status ELSE 'leased' END"
    };
}

/// Whether the row `m` has failed because it crashed a process: a lease expired that it had alone.
macro_rules! is_poison {
    () => {
        "(m.state = 'FAILED' AND m.attempts > 0
            AND (SELECT p.leased_alone AND p.leased_until IS NULL FROM sequenced_message p WHERE p.id = m.id))"
    };
}

/// Whether the row `m` is a dead letter under a substitute id, because its own was missing or unusable.
macro_rules! lacks_id {
    () => {
        "(m.status = 'dead' AND m.idempotence_id ^@ 'invalid:' AND length(m.idempotence_id) = 72)"
    };
}

/// Whether the row `m` is any other dead letter whose payload was omitted, as `inbox_fail` allows.
#[rustfmt::skip]
macro_rules! lacks_payload {
    () => { concat!("
        (m.status = 'dead' AND m.payload_size IS NULL AND NOT ", lacks_id!(), "
            AND (SELECT NOT p.is_tombstone FROM sequenced_message p WHERE p.id = m.id))") };
}

/// The context of the row `m`, also if the message is invalid and stored outside of it.
macro_rules! context {
    () => {
        "coalesce(m.context_id, (SELECT c.invalid ->> 'context' FROM sequenced_message c WHERE c.id = m.id))"
    };
}

/// Whether one of these fields matches a result of `database::pattern`, which never spans the separator.
#[rustfmt::skip]
macro_rules! contains {
    ($pattern:literal, $($fields:expr),+) => { concat!(
        r"lower(concat_ws(E'\x01', ", $($fields),+, r#") COLLATE "default") ~ "#, $pattern) };
}

/// Whether the claim `c` is from `inbox_claim`, and so never counts as a predecessor.
macro_rules! is_only_claimed {
    () => {
        "(c.processed_at IS NULL AND NOT EXISTS (
            SELECT FROM sequenced_message r
            WHERE r.message_type = c.message_type AND r.idempotence_id = c.idempotence_id
              AND (r.sequence_instance_id = c.sequence_instance_id) IS TRUE OFFSET 0))"
    };
}

/// Whether the release condition of the row `m` holds for the types that are processed, ready or waiting.
/// Each row of `proof` lists the conditions that are still open on one way through the alternatives.
#[rustfmt::skip]
macro_rules! condition_holds {
    () => { concat!("
        EXISTS (
            WITH RECURSIVE proof (goals) AS (
                SELECT CASE WHEN t.release_condition IS NULL THEN '[]' ELSE jsonb_build_array(t.release_condition) END
                FROM sequence_message_type t WHERE t.message_type = m.message_type
                UNION
                SELECT step.goals || (p.goals - 0)
                FROM proof p CROSS JOIN LATERAL (
                    SELECT p.goals -> 0 -> 'and' WHERE p.goals -> 0 ? 'and'
                    UNION ALL SELECT jsonb_build_array(jsonb_array_elements(p.goals -> 0 -> 'or'))
                    UNION ALL SELECT '[]' WHERE EXISTS (
                        SELECT FROM sequential_inbox_idempotence c
                        WHERE c.sequence_instance_id = m.sequence_instance_id
                          AND (c.message_type = p.goals -> 0 ->> 'predecessor') IS TRUE
                          AND NOT ", is_only_claimed!(), ")) AS step (goals))
            SELECT FROM proof WHERE goals = '[]')") };
}

/// The predecessors that the row `m` waits for in vain, or did until its context ended: they were only claimed.
#[rustfmt::skip]
macro_rules! claimed_predecessors {
    () => { concat!("
        ARRAY(
            SELECT k.type
            FROM unnest((SELECT t.predecessors FROM sequence_message_type t WHERE t.message_type = m.message_type))
                AS k (type)
            WHERE (m.state = 'WAITING' OR m.state = 'FAILED' AND m.rejected_because = 'instance_ended')
              AND CASE WHEN (
                  SELECT bool_and(", is_only_claimed!(), ") FROM sequential_inbox_idempotence c
                  WHERE c.sequence_instance_id = m.sequence_instance_id AND (c.message_type = k.type) IS TRUE)
              THEN NOT ", condition_holds!(), " END)") };
}

/// The same for all stored messages of an instance. Those of one type wait for the same, so one is enough.
#[rustfmt::skip]
macro_rules! claimed_predecessors_in {
    ($instance:literal) => { concat!("
        ARRAY(
            SELECT unnest(", claimed_predecessors!(), ")
            FROM (
                SELECT DISTINCT m.sequence_instance_id, m.message_type, m.state, m.rejected_because
                FROM sequenced_message m WHERE m.sequence_instance_id = ", $instance, ") AS m)") };
}

/// Whether its sequence has rejected the row `m`, and a retry would not change that. In a context that has
/// ended, a retry works once the predecessor has come.
#[rustfmt::skip]
macro_rules! stays_rejected {
    () => { concat!("
        CASE m.rejected_because WHEN 'instance_ended' THEN (
            SELECT CASE d.ordering
                WHEN 'conditions' THEN ", condition_holds!(), "
                WHEN 'position' THEN m.position = i.next_position OR EXISTS (
                    SELECT FROM sequenced_message p
                    WHERE p.sequence_instance_id = i.id AND p.position = m.position - 1
                      AND (p.state = 'WAITING' OR p.state = 'READY' AND p.position = i.next_position))
                ELSE true
            END
            FROM sequence_instance i JOIN sequence_type d USING (name) WHERE i.id = m.sequence_instance_id) IS NOT TRUE
        ELSE m.rejected_because IS NOT NULL END") };
}

/// The types that come before that of the row `t`, directly or through others.
macro_rules! earlier_types {
    () => {
        "ARRAY(
            WITH RECURSIVE earlier (type) AS (
                SELECT unnest(d.predecessors) FROM sequence_message_type d WHERE d.message_type = t.message_type
                UNION
                SELECT unnest(d.predecessors) FROM earlier e JOIN sequence_message_type d ON d.message_type = e.type)
            SELECT type FROM earlier)"
    };
}

/// The start of the first line of the error of the row `m`. It is never empty, which in a filter means
/// all errors.
#[rustfmt::skip]
macro_rules! headline {
    ($length:literal) => { concat!("
        coalesce(nullif(split_part(ltrim(left(m.last_error, ", $length, r"), E' \r\n'), E'\n', 1), ''),
            CASE WHEN m.attempts = 0 AND m.status <> 'dead' THEN 'postponed' ELSE 'no error' END)") };
}

/// A regular expression for the parts of an error that look like values, but tell causes apart: a 503
/// is retried, and a 422 is not.
#[rustfmt::skip]
macro_rules! meaningful {
    () => { concat!(
        // A short number after a word like "status".
        r"([Ss]tatus|STATUS|[Cc]ode|CODE|[Hh]ttp|HTTP(/[0-9.]+)?|[Ee]rrno|[Ee]rror|[Rr]esponse",
        r"|returned|answered|responded( with)?)[^[:alnum:]/.]{1,4}\d{1,3}\M",
        // An HTTP error at the start, before a reason phrase, in brackets, or as an outcome.
        r"|^[45]\d\d\M|\m[45]\d\d \(?[A-Z][a-z]|[[(<](?=[45]\d\d[])>])",
        r"|(failed( with)?|got|Exception|->)[^[:alnum:]/.]{1,4}[45]\d\d\M",
        r"|(SQLSTATE|SQLState|sqlstate)\W{1,3}[0-9A-Z]{5}\M",
        // The quote that opens the error itself, as in Error("timeout") or {"message": "timeout"}.
        r#"|(^|(Error|Exception)\(|(code|detail|error|message|reason|status|type)["']: ?)["']"#,
        // The quote that closes a key of JSON.
        r#"|["'](?=: ?["'{[0-9])"#) };
}

/// A regular expression for the parts of an error that differ from message to message. A quoted text
/// may have lost its end, and an apostrophe is no quote.
#[rustfmt::skip]
macro_rules! values {
    () => { concat!(
        r#"\Y"[^"_]*("\Y|$)|\Y'([^'_]|\y'\y)*('\Y|$)|\Y`[^`_]*`\Y|“[^”_]*”|‘[^’_]*’"#,
        // An email address.
        r"|\m[[:alnum:].+\n-]+@[[:alnum:].-]*[[:alnum:]]",
        // A word with a digit, such as an id or a time.
        r"|\m[[:alnum:]-]*[0-9][[:alnum:]-]*\M") };
}

/// The group of the error of the row `m`, or of a given `headline!(300)`: that line, with `#` for each value.
/// It is cut after that, so that the length of a value does not decide where it ends.
///
/// Lookbehinds would double the time. Instead, underscores around a meaningful part keep it from being
/// a value, and meanwhile line breaks stand in for the text's own underscores.
#[rustfmt::skip]
macro_rules! error_group {
    () => { error_group!(headline!(300)) };
    ($line:expr) => { concat!("
        left(translate(regexp_replace(regexp_replace(translate(", $line, r", '_', E'\n'),
            $re$", meaningful!(), r"$re$, '_\&_', 'g'),
            $re$", values!(), r"$re$, '#', 'g'), E'\n_', '_'), 200)") };
}

/// Up to how many failed messages are grouped by error. For more, that takes too many seconds.
pub(crate) const GROUPED: i64 = 100_000;

/// How many rejected messages of a card are checked for a retry. Each check evaluates a release condition.
pub(crate) const CHECKED: i64 = 1000;

/// What the console derives from the row `m`, as `e`.
#[rustfmt::skip]
macro_rules! derived {
    () => { concat!("
    CROSS JOIN LATERAL (SELECT ", status!(), " AS status,
        CASE
            WHEN m.invalid THEN 'invalid'
            WHEN m.status = 'retry' OR m.status = 'overdue' AND m.leased_until IS NULL
                AND (m.forgiven_attempts = 0 OR m.attempts > m.forgiven_attempts) THEN 'retrying'
        END AS flag,
        ", error_group!(), " AS error,
        ", headline!(200), " AS headline,
        ", is_poison!(), " AS is_poison,
        ", lacks_id!(), " AS lacks_id,
        ", lacks_payload!(), " AS lacks_payload,
        CASE m.status WHEN 'dead' THEN -1 ELSE 1 END
            * extract(epoch FROM m.state_changed_at) AS place) AS e") };
}

/// What the role may do. The sixth column detects an inbox that lacks the objects of this version.
pub(crate) const RIGHTS: &str = "
    SELECT format('%s @ %s', current_user, current_database()),
        has_function_privilege(to_regprocedure('inbox_skip(bigint)'), 'EXECUTE') IS TRUE
            AND current_setting('transaction_read_only') = 'off',
        has_column_privilege(to_regclass('sequenced_message'), 'payload', 'SELECT') IS TRUE,
        to_regprocedure('inbox_stat_counters(boolean)') IS NOT NULL,
        extract(epoch FROM now())::text,
        to_regclass('sequenced_message') IS NOT NULL AND to_regclass('inbox_paused_consumer') IS NULL,
        to_char(now() AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS\"Z\"'),
        now()";

/// What is stored for each sequence and plain consumer. A sequence includes its messages without a
/// context. Those that need an operator come first.
#[rustfmt::skip]
pub(crate) const OWNERS: &str = concat!("
    WITH stored (name, kind, status, invalid, messages, since) AS (
        SELECT m.name, m.kind, ", status!(), ", m.invalid, count(*),
            min(coalesce(m.lease_expired_at, m.next_attempt_at, m.state_changed_at))
        FROM inbox_messages m GROUP BY 1, 2, 3, 4
        UNION ALL SELECT s.name, 'sequence', NULL, false, 0, NULL FROM sequence_type s
        UNION ALL SELECT c.name, 'consumer', NULL, false, 0, NULL FROM inbox_consumers c)
    SELECT name, bool_and(kind = 'consumer') AS is_plain,
        EXISTS (SELECT FROM inbox_paused_consumer p WHERE p.consumer = name) AS is_paused,
        coalesce(sum(messages) FILTER (WHERE status = 'dead'), 0)::bigint AS dead,
        coalesce(sum(messages) FILTER (WHERE invalid), 0)::bigint AS invalid,
        coalesce(sum(messages) FILTER (WHERE status = 'waiting'), 0)::bigint AS waiting,
        coalesce(sum(messages) FILTER (WHERE status = 'ready'), 0)::bigint AS ready,
        coalesce(sum(messages) FILTER (WHERE status = 'leased'), 0)::bigint AS leased,
        coalesce(sum(messages) FILTER (WHERE status = 'overdue'), 0)::bigint AS overdue,
        coalesce(sum(messages) FILTER (WHERE status = 'retry'), 0)::bigint AS retry,
        min(since) FILTER (WHERE status = 'waiting') AS waiting_since,
        min(since) FILTER (WHERE status IN ('ready', 'overdue')) AS ready_since
    FROM stored
    GROUP BY name
    ORDER BY dead DESC, waiting_since, name");

/// How many messages each sequence and plain consumer has processed since the server started. A
/// plain message from put counts once, when it is claimed.
pub(crate) const PROCESSED: &str = "
    SELECT coalesce(t.sequence_name, c.name),
        sum(c.claimed + c.received_process
            + CASE c.kind WHEN 'consumer' THEN c.retried ELSE c.released END)::double precision
    FROM inbox_stat_counters(true) AS c
    LEFT JOIN sequence_message_type t ON c.kind = 'sequence' AND t.message_type = c.name
    WHERE c.name IS NOT NULL
    GROUP BY 1";

/// How many claims were inserted, and how many stored messages were taken. PostgreSQL counts both in
/// either edition, including those that were rolled back. A failure gives its claim back, so a retry or
/// a skip inserts it again, and no counter tells that from a new message.
pub(crate) const WRITES: &str = "
    SELECT CASE s.relname WHEN 'sequenced_message' THEN 'taken' ELSE 'claims' END,
        sum(CASE s.relname WHEN 'sequenced_message' THEN s.n_tup_del ELSE s.n_tup_ins END)::double precision
    FROM pg_stat_all_tables s
    WHERE s.relid = ANY ('{inbox_claim_0, inbox_claim_1, inbox_claim_2, sequential_inbox_idempotence,
        sequenced_message}'::regclass[])
    GROUP BY 1";

/// The consumer of this name, if it is paused. Without a name, all that are.
pub(crate) const PAUSED: &str = "
    SELECT p.consumer, p.paused_at FROM inbox_paused_consumer p WHERE $1 IN ('', p.consumer) ORDER BY 2, 1";

/// A row if housekeeping is overdue, with the limit of the alert in `monitoring/alerts.yml`.
pub(crate) const NO_HOUSEKEEPING: &str = "
    SELECT last_housekeeping_at FROM inbox_settings
    WHERE last_housekeeping_at IS NULL OR last_housekeeping_at < now() - interval '15 minutes'";

/// The contexts with waiting messages, as `c`. The `cause` is `gap`, `failure`, `missing` for a
/// predecessor that has not arrived, `claimed` for one that was only claimed, or NULL for a mere backlog.
#[rustfmt::skip]
macro_rules! waiting_contexts {
    () => { concat!("
        (SELECT i.id, i.name, l.waiting, l.since, concat_ws('/', i.id, i.state, i.next_position) AS target,
            CASE
                WHEN i.next_position IS NOT NULL AND NOT EXISTS (
                    SELECT FROM sequenced_message m
                    WHERE m.sequence_instance_id = i.id AND m.position = i.next_position AND NOT m.rejected
                      AND m.state IN ('INCOMING', 'WAITING', 'READY', 'FAILED')) THEN 'gap'
                WHEN l.moves THEN NULL
                WHEN l.has_retry OR l.has_failed AND t.on_failure = 'block' THEN 'failure'
                WHEN EXISTS (SELECT FROM sequential_inbox_idempotence c
                        WHERE c.sequence_instance_id = i.id AND ", is_only_claimed!(), " OFFSET 0)
                    AND ", claimed_predecessors_in!("i.id"), " <> '{}' THEN 'claimed'
                ELSE 'missing'
            END AS cause
        FROM (
            SELECT m.sequence_instance_id AS id, count(*) FILTER (WHERE m.state IN ('WAITING', 'INCOMING')) AS waiting,
                min(m.state_changed_at) FILTER (WHERE m.state = 'WAITING') AS since,
                bool_or(m.state = 'READY') OR bool_or(m.state = 'INCOMING') AND NOT bool_or(m.state = 'FAILED') AS moves,
                bool_or(m.state = 'FAILED' AND NOT m.rejected) AS has_failed,
                bool_or(m.state = 'FAILED' AND m.next_attempt_at IS NOT NULL) AS has_retry
            FROM sequenced_message m
            GROUP BY 1 HAVING bool_or(m.state = 'WAITING')) AS l
        JOIN sequence_instance i USING (id)
        JOIN sequence_type t USING (name)
        OFFSET 0) AS c") };
}

/// The blocked contexts of each sequence and cause, with the three that have waited longest.
#[rustfmt::skip]
pub(crate) const BLOCKED: &str = concat!("
    SELECT c.name, c.cause, count(*) AS contexts, sum(c.waiting)::bigint AS waiting, min(c.since) AS since,
        (array_agg(c.id ORDER BY c.since, c.id))[:3] AS oldest
    FROM ", waiting_contexts!(), "
    WHERE c.cause IS NOT NULL
    GROUP BY 1, 2 ORDER BY 2, 3 DESC, 1");

/// The oldest gaps of a sequence, as targets of an action. A form has no room for more.
#[rustfmt::skip]
pub(crate) const GAPS: &str = concat!("
    SELECT c.target FROM ", waiting_contexts!(), "
    WHERE c.name = $1 AND c.cause = 'gap' ORDER BY c.since, c.id LIMIT 1000");

/// Failed messages by consumer and error, with the contexts that they block, and the number of all such
/// `cards`. Those that hold up the most messages come first. Unless the first parameter is true, all
/// errors count as one.
///
/// A group is small if it blocks nothing and has fewer than 10 messages, or if its consumer has five that
/// hold up more. More than three small groups become one row, which counts them as `errors`. A poison
/// message is never hidden there, and neither are the causes of trials: the consumers in the second
/// parameter, with the errors in the third.
///
/// `ids` has the messages with the consumer and error of a row, whether they are dead letters or not.
///
/// Many messages have the same error, so the slow regular expressions run only once for each, in `error_groups`.
#[rustfmt::skip]
pub(crate) const FAILURES: &str = concat!("
    WITH error_groups AS (
        SELECT jsonb_object_agg(h.line, ", error_group!("h.line"), ") AS by_line
        FROM (SELECT DISTINCT ", headline!(300), " FROM inbox_messages m WHERE $1 AND m.state = 'FAILED') AS h (line)),
    failed AS (
        SELECT m.name, CASE e.status WHEN 'dead' THEN 'dead' ELSE e.flag END AS status,
            CASE WHEN $1 THEN (SELECT by_line FROM error_groups) ->> ", headline!(300), " ELSE '' END AS error,
            m.sequence_instance_id AS instance, count(*) AS messages, min(m.id) AS id, max(m.state_changed_at) AS time,
            min(e.headline) AS first, max(e.headline) AS last,
            count(*) FILTER (WHERE e.is_poison) AS poison, count(*) FILTER (WHERE e.lacks_id) AS without_id,
            count(*) FILTER (WHERE e.lacks_payload) AS without_payload,
            bool_and(m.rejected_because IS NOT NULL) AS are_rejected, bool_or(m.invalid) AS has_invalid,
            array_agg(m.id) FILTER (WHERE $1) AS ids
        FROM inbox_messages m ", derived!(), "
        WHERE m.state = 'FAILED' AND (e.status = 'dead' OR e.flag = 'retrying')
        GROUP BY 1, 2, 3, 4),
    grouped AS (
        SELECT f.name, f.status, f.error, CASE WHEN count(f.instance) = 0 THEN 'consumer' ELSE '' END AS kind,
            CASE
                WHEN min(f.first) = max(f.last) THEN min(f.first)
                WHEN $1 THEN f.error
                ELSE 'Various errors, too many to group. Search them.'
            END AS title,
            min(f.first) AS example, sum(f.without_id)::bigint AS without_id,
            sum(f.without_payload)::bigint AS without_payload,
            sum(f.messages)::bigint AS messages, sum(f.poison)::bigint AS poison, min(f.id) AS id, max(f.time) AS time,
            bool_and(f.are_rejected AND NOT f.has_invalid) AS are_rejected,
            count(*) FILTER (WHERE w.waiting > 0) AS contexts, sum(w.waiting)::bigint AS waiting
        FROM failed f
        CROSS JOIN LATERAL (
            SELECT count(*) AS waiting FROM sequenced_message m
            WHERE m.sequence_instance_id = f.instance AND m.state = 'WAITING' AND NOT f.are_rejected
              AND (f.status <> 'dead' OR (SELECT t.on_failure FROM sequence_type t WHERE t.name = f.name) = 'block')) AS w
        GROUP BY 1, 2, 3),
    sized AS (
        SELECT g.*, g.poison < g.messages AND (g.waiting = 0 AND g.messages < 10 OR row_number() OVER (
            PARTITION BY g.name, g.status ORDER BY g.messages + g.waiting DESC, g.error) > 5)
            AND (g.name, g.error) NOT IN (SELECT * FROM unnest($2::text[], $3::text[])) AS is_small
        FROM grouped g),
    folded AS (
        SELECT s.*, s.is_small AND count(*) FILTER (WHERE s.is_small) OVER (PARTITION BY s.name, s.status) > 3 AS is_folded
        FROM sized s),
    shown AS (
        SELECT f.name, f.status, count(*) AS errors, min(f.error) AS error, min(f.kind) AS kind, min(f.title) AS title,
            min(f.example) AS example, sum(f.without_id)::bigint AS without_id,
            sum(f.without_payload)::bigint AS without_payload,
            sum(f.messages)::bigint AS messages, sum(f.poison)::bigint AS poison, min(f.id) AS id, max(f.time) AS time,
            bool_and(f.are_rejected) AS are_rejected, sum(f.contexts)::bigint AS contexts,
            sum(f.waiting)::bigint AS waiting, count(*) OVER () AS cards
        FROM folded f
        GROUP BY f.name, f.status, CASE WHEN NOT f.is_folded THEN f.error END
        ORDER BY sum(f.messages + f.waiting) DESC, f.status, f.name, error LIMIT 20)
    SELECT s.*, ARRAY(
        SELECT unnest(f.ids) FROM failed f WHERE $1 AND s.errors = 1 AND f.name = s.name AND f.error = s.error) AS ids
    FROM shown s
    ORDER BY s.messages + s.waiting DESC, s.status, s.name, s.error");

/// A row if a retry would now accept one of the newest rejected messages with these ids.
#[rustfmt::skip]
pub(crate) const RETRYABLE: &str = concat!("
    SELECT FROM (
        SELECT m.message_type, m.sequence_instance_id, m.position, m.rejected_because FROM inbox_messages m
        WHERE m.id = ANY ($1) AND m.rejected_because IS NOT NULL ORDER BY m.id DESC LIMIT $2) AS m
    WHERE NOT ", stays_rejected!(), " LIMIT 1");

/// When the messages with these ids first failed with an error of this group: not after `time`, which is
/// `latest` to the minute, and not before `earliest`. A message that was only postponed has not failed.
///
/// The two differ for two reasons:
///
/// - A message keeps its last 10 failures. If it has lost some, and its record does not begin with another
///   error, the first one can be as old as the message.
/// - Grouping an error is slow, so only the 100 messages that failed first are read. The oldest failure of the
///   next one, whatever its error, is the limit for all others.
#[rustfmt::skip]
pub(crate) const BEGAN: &str = concat!("
    WITH oldest AS (
        SELECT s.id, least(s.state_changed_at, (s.errors -> -1 ->> 'at')::timestamptz,
            CASE WHEN s.attempts > jsonb_array_length(s.errors) THEN s.created_at END) AS since
        FROM sequenced_message s
        WHERE s.id = ANY ($1) AND (s.attempts > 0 OR s.last_error IS NOT NULL)
        ORDER BY 2, 1 LIMIT 101),
    inspected AS (
        SELECT least(h.first, s.state_changed_at) AS first, s.created_at,
            -- Entries that are no attempts, such as conflicts, also push failures out of a full record.
            s.attempts > CASE WHEN h.entries < 10 THEN h.entries ELSE h.alike END
                AND (h.alike = 0 OR h.oldest_alike = h.entries) AS is_cut
        FROM (SELECT o.id FROM oldest o ORDER BY o.since, o.id LIMIT 100) AS o
        JOIN sequenced_message s USING (id)
        CROSS JOIN LATERAL (
            SELECT jsonb_array_length(s.errors) AS entries, count(*) AS alike, max(e.place) AS oldest_alike,
                min((e.failure ->> 'at')::timestamptz) AS first
            FROM jsonb_array_elements(s.errors) WITH ORDINALITY AS e (failure, place)
            CROSS JOIN LATERAL (SELECT e.failure ->> 'error' AS last_error, 1 AS attempts, 'dead' AS status) AS m
            WHERE ", error_group!(), " = $2) AS h)
    SELECT min(i.first) AS time, to_char(min(i.first) AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI') AS latest,
        to_char(least(min(i.first), min(i.created_at) FILTER (WHERE i.is_cut),
            (SELECT o.since FROM oldest o ORDER BY o.since OFFSET 100)) AT TIME ZONE 'UTC',
            'YYYY-MM-DD HH24:MI') AS earliest
    FROM inspected i HAVING count(*) > 0");

/// What a trial remembers of the messages with these ids.
#[rustfmt::skip]
pub(crate) const BEFORE_TRIAL: &str = concat!("
    SELECT m.id, m.message_type, m.idempotence_id, m.kind = 'consumer' AS is_plain, m.attempts, m.name,
        ", error_group!(), " AS error
    FROM inbox_messages m WHERE m.id = ANY ($1)");

/// A row for each of these message types and ids, whose status is NULL if the message is gone. The id of the
/// record would not do: `inbox_claim` deletes a failure, and `inbox_fail` then stores it under a new one.
#[rustfmt::skip]
pub(crate) const SINCE_TRIAL: &str = concat!("
    SELECT CASE s.state WHEN 'SKIPPED' THEN 'skipped' ELSE m.status END AS status, m.attempts, m.name, m.paused,
        ", error_group!(), " AS error
    FROM unnest($1::text[], $2::text[], $3::boolean[]) WITH ORDINALITY AS t (type, id, is_plain, place)
    LEFT JOIN sequenced_message s
        ON s.message_type = t.type AND s.idempotence_id = t.id AND (s.sequence_instance_id IS NULL) = t.is_plain
    LEFT JOIN LATERAL (SELECT * FROM inbox_messages m WHERE m.id = s.id OFFSET 0) AS m ON true
    ORDER BY t.place");

/// The contexts with these ids, in their order.
pub(crate) const LISTED: &str =
    "SELECT * FROM unnest($1::bigint[]) WITH ORDINALITY AS l (id, place)";

/// How many contexts, and how many stored messages, a search for a text reads. No index can help it.
pub(crate) const SEARCHED: i64 = 50_000;

/// The newest context and the newest stored message beyond this limit, or 0 where there are fewer.
pub(crate) const UNSEARCHED: &str = "
    SELECT coalesce((SELECT i.id FROM sequence_instance i ORDER BY i.id DESC OFFSET $1 LIMIT 1), 0),
        coalesce((SELECT m.id FROM sequenced_message m ORDER BY m.id DESC OFFSET $1 LIMIT 1), 0)";

/// The contexts that a search finds by their own id, or by that of a message. Those with messages
/// that are not processed come first. The last two parameters are the result of `UNSEARCHED`.
#[rustfmt::skip]
pub(crate) const FOUND: &str = concat!("
    SELECT f.id, row_number() OVER (ORDER BY bool_and(f.is_rest), f.context_id, f.id) AS place
    FROM (
        SELECT m.sequence_instance_id AS id, m.context_id COLLATE \"C\" AS context_id, false AS is_rest
        FROM (SELECT * FROM inbox_messages m WHERE m.id > $4 OFFSET 0) AS m
        WHERE m.sequence_instance_id IS NOT NULL
          AND ", contains!("$1", "m.name, m.context_id, m.message_type, m.idempotence_id"), "
        UNION ALL
        SELECT i.id, i.context_id, true FROM (SELECT * FROM sequence_instance i WHERE i.id > $3 OFFSET 0) AS i
        WHERE ", contains!("$1", "i.name, i.context_id"), ") AS f
    GROUP BY f.id, f.context_id
    ORDER BY place LIMIT 51 OFFSET $2");

/// The contexts that have exactly this id. Here and below, `OFFSET 0` forces a lookup with the whole key.
/// Otherwise, PostgreSQL may read all of an index that has the id in its second column.
#[rustfmt::skip]
macro_rules! contexts_named {
    ($id:literal) => { concat!("
        SELECT i.id FROM sequence_type t CROSS JOIN LATERAL (
            SELECT i.id FROM sequence_instance i WHERE i.name = t.name AND i.context_id = ", $id, " OFFSET 0) AS i") };
}

/// The records that have exactly this id, and the invalid ones that are stored outside of a context of this id.
/// A type need not be declared, so a loose index scan lists them.
#[rustfmt::skip]
macro_rules! records_named {
    ($id:literal) => { concat!("
        WITH RECURSIVE stored (type) AS (
            SELECT min(r.message_type) FROM sequenced_message r
            UNION ALL
            SELECT (SELECT min(r.message_type) FROM sequenced_message r WHERE r.message_type > s.type)
            FROM stored s WHERE s.type IS NOT NULL)
        SELECT r.* FROM stored s CROSS JOIN LATERAL (
            SELECT r.id, r.sequence_instance_id FROM sequenced_message r
            WHERE r.message_type = s.type AND r.idempotence_id = ", $id, " OFFSET 0) AS r
        UNION ALL
        SELECT r.id, NULL FROM sequenced_message r
        WHERE r.invalid IS NOT NULL AND (r.sequence_instance_id IS NULL AND r.invalid ->> 'context' = ", $id, ") IS TRUE") };
}

/// Like `FOUND`, for the contexts that have exactly this id, or store a message that has it.
#[rustfmt::skip]
pub(crate) const EXACT: &str = concat!("
    SELECT f.id, f.id AS place
    FROM (", contexts_named!("$1"), "
        UNION
        SELECT r.sequence_instance_id FROM (", records_named!("$1"), ") AS r) AS f
    WHERE f.id IS NOT NULL
    ORDER BY place LIMIT 51 OFFSET $2");

/// A row if a context or a stored message has exactly this id.
#[rustfmt::skip]
pub(crate) const KNOWN: &str = concat!(
    contexts_named!("$1"), " UNION ALL SELECT r.id FROM (", records_named!("$1"), ") AS r");

/// The rejected messages among these ids, context by context, each after its predecessors: a type has
/// more earlier types than any of those.
#[rustfmt::skip]
pub(crate) const REJECTED_IN_ORDER: &str = concat!("
    SELECT t.id FROM sequenced_message t WHERE t.id = ANY ($1) AND t.rejected
    ORDER BY t.sequence_instance_id, t.position, cardinality(", earlier_types!(), "), t.id");

/// Whether the context of the record `t` stores a message that should run before it. A message that was rejected
/// for its own position or type has no place in the order.
#[rustfmt::skip]
macro_rules! is_behind {
    () => { concat!("
        coalesce(t.rejected_because, 'instance_ended') = 'instance_ended' AND EXISTS (
            SELECT FROM sequence_instance i
            JOIN sequence_type s USING (name)
            JOIN sequenced_message o ON o.sequence_instance_id = i.id
            WHERE i.id = t.sequence_instance_id
              AND CASE
                  WHEN o.state <> 'FAILED' THEN o.state <> 'SKIPPED'
                  WHEN o.rejected THEN o.rejected_because = 'instance_ended'
                  ELSE o.next_attempt_at IS NOT NULL OR s.on_failure = 'block'
              END
              AND CASE
                  WHEN s.ordering <> 'conditions' THEN o.position < t.position
                  WHEN o.message_type <> t.message_type THEN o.message_type = ANY (", earlier_types!(), ")
                  ELSE (o.created_at, o.id) < (t.created_at, t.id)
                      AND s.messages @> jsonb_build_array(jsonb_build_object('type', t.message_type, 'keepOrder', true))
              END)") };
}

/// Forces the record `t` if nothing is stored before it, and otherwise lets it wait for its turn. Later positions
/// would still wait for the gap before a forced message, so that is skipped.
#[rustfmt::skip]
pub(crate) const FORCE_OR_QUEUE: &str = concat!("
    CASE
        WHEN ", is_behind!(), " THEN
            CASE WHEN t.state <> 'FAILED' THEN 'queued' WHEN inbox_retry(t.id) THEN 'queued' ELSE 'held back' END
        WHEN NOT inbox_force(t.id) THEN 'refused'
        WHEN (
            SELECT inbox_skip_gap(i.id) FROM sequence_instance i
            WHERE i.id = t.sequence_instance_id AND i.next_position < t.position
              AND coalesce(t.rejected_because, 'instance_ended') = 'instance_ended') THEN 'past a gap'
        ELSE 'done'
    END");

/// A context. If its next position is missing, `gap_end` is the last one of that gap.
pub(crate) const CONTEXT: &str = "
    SELECT s.*, t.ordering, t.on_failure, concat_ws('/', id, s.state, s.next_position) AS target,
        ARRAY(SELECT unnest(ARRAY[lower(r), upper(r) - 1]) FROM unnest(s.processed_ahead) AS r) AS ahead,
        ARRAY(SELECT unnest(ARRAY[lower(r), upper(r) - 1]) FROM unnest(s.skipped_positions) AS r) AS skipped,
        nullif(least(lower(s.processed_ahead), (
            SELECT min(m.position) FROM sequenced_message m
            WHERE m.sequence_instance_id = s.id AND m.position >= s.next_position AND NOT m.rejected)),
            s.next_position) - 1 AS gap_end
    FROM inbox_sequences s
    LEFT JOIN sequence_type t ON t.name = s.sequence_name
    WHERE id = $1";

/// The declared message types of a sequence, each with its status in an instance. The last
/// parameter is what the instance waits for.
#[rustfmt::skip]
pub(crate) const TYPES: &str = concat!("
    SELECT d.*, m.error,
        CASE
            WHEN m.status IS NOT NULL THEN m.status
            WHEN EXISTS (
                SELECT FROM sequenced_message k
                WHERE k.sequence_instance_id = $2 AND k.state = 'SKIPPED' AND k.message_type = d.name) THEN 'skipped'
            WHEN EXISTS (
                SELECT FROM sequential_inbox_idempotence c
                WHERE c.sequence_instance_id = $2 AND c.message_type = d.name
                  AND c.processed_at IS NOT NULL) THEN 'processed'
            WHEN d.name = ANY (", claimed_predecessors_in!("$2"), ") THEN 'only-claimed'
            WHEN EXISTS (
                SELECT FROM sequential_inbox_idempotence c
                WHERE c.sequence_instance_id = $2 AND c.message_type = d.name) THEN 'claimed'
            WHEN d.is_needed THEN 'missing'
            ELSE 'expected'
        END AS status
    FROM sequence_type s
    CROSS JOIN jsonb_array_elements(s.messages) WITH ORDINALITY AS e (message, place)
    CROSS JOIN LATERAL (
        SELECT e.message ->> 'type' AS name, e.message -> 'releaseCondition' AS condition,
            e.message ->> 'type' = ANY ($3) IS TRUE AS is_needed) AS d
    LEFT JOIN LATERAL (
        SELECT ", status!(), " AS status, left(m.last_error, 500) AS error
        FROM inbox_messages m
        WHERE m.sequence_instance_id = $2 AND m.message_type = d.name
        ORDER BY m.status LIMIT 1) AS m ON true
    WHERE s.name = $1
    ORDER BY e.place");

/// The next messages of an instance in their order.
#[rustfmt::skip]
pub(crate) const QUEUE: &str = concat!("
    SELECT q.position, q.message_type, q.idempotence_id, left(q.last_error, 500) AS error,
        coalesce((SELECT ", status!(), " FROM inbox_messages m WHERE m.id = q.id), 'skipped') AS status
    FROM sequence_instance i
    JOIN sequenced_message q ON q.sequence_instance_id = i.id
    WHERE i.id = $1 AND (q.position >= i.next_position AND NOT q.rejected) IS NOT FALSE
    ORDER BY q.position, q.created_at LIMIT 60");

/// The first messages that wait for a message. `waits_for` is too slow for all of a long queue.
pub(crate) const SUCCESSORS: &str = "
    SELECT w.message_type, w.idempotence_id
    FROM inbox_messages m
    CROSS JOIN LATERAL (
        SELECT * FROM inbox_messages o
        WHERE o.sequence_instance_id = m.sequence_instance_id AND o.status = 'waiting'
        ORDER BY o.position, o.created_at LIMIT 1000) AS w
    WHERE m.id = $1 AND w.waits_for && ARRAY[
        m.message_type, format('position %s', m.position), format('message %s', m.id)]
    ORDER BY w.position, w.created_at LIMIT 10";

/// The failures of a message, the newest first. `errors` has their times. The newest error is only
/// complete in `last_error`, which can also have the reason of a rejection.
pub(crate) const ERRORS: &str = "
    SELECT (e.failure ->> 'at')::timestamptz AS time,
        CASE e.place WHEN 1 THEN left(m.last_error, $2) ELSE e.failure ->> 'error' END AS error,
        e.place = 1 AND length(m.last_error) > $2 AS is_cut
    FROM sequenced_message m
    CROSS JOIN jsonb_array_elements(CASE
        WHEN m.errors -> 0 ->> 'error' = left(m.last_error, 2000) THEN m.errors
        ELSE '[{}]' || m.errors END) WITH ORDINALITY AS e (failure, place)
    WHERE m.id = $1 AND m.last_error IS NOT NULL
    ORDER BY e.place";

/// What a list shows of each stored message. With arrival ordering, its position means nothing to a
/// person. `rejected` is false as soon as a retry can succeed.
#[rustfmt::skip]
pub(crate) const STORED: &str = concat!("
    SELECT m.id, m.name, m.message_type, m.idempotence_id, m.sequence_instance_id,
        left(", context!(), ", 1024) AS context_id,
        (SELECT m.position FROM sequence_instance i
         WHERE i.id = m.sequence_instance_id AND i.next_position IS NOT NULL) AS position,
        ", status!(), " AS status, m.attempts, left(m.last_error, 500) AS error,
        ", stays_rejected!(), " AS rejected,
        m.waits_for, m.invalid, left(nullif(m.type, m.message_type), 500) AS label, m.leased_until,
        m.lease_expired_at, ", is_poison!(), " AS is_poison,
        concat_ws('/', m.id, extract(epoch FROM m.state_changed_at)) AS target,
        CASE WHEN m.status IN ('retry', 'overdue') THEN m.next_attempt_at
            ELSE m.state_changed_at END AS time,
        ", lacks_id!(), " AS lacks_id, ", lacks_payload!(), " AS lacks_payload,
        ", claimed_predecessors!(), " AS claimed_predecessors
    FROM inbox_messages m");

/// The same for messages of which only the claim is left. The caller defines `claim`.
pub(crate) const CLAIMED: &str = "
    SELECT NULL::bigint AS id, coalesce(i.name, c.id1) AS name, c.id1 AS message_type,
        c.id2 AS idempotence_id, c.sequence_instance_id, i.context_id, NULL::bigint AS position,
        CASE
            WHEN c.processed_at IS NULL AND (c.kind = 'consumer' OR c.sequence_instance_id IS NOT NULL) THEN 'claimed'
            WHEN c.attributes @> '{\"inbox_skipped\": true}' OR EXISTS (
                SELECT FROM sequenced_message k
                WHERE k.message_type = c.id1 AND k.idempotence_id = c.id2 AND (k.state = 'SKIPPED') IS TRUE
                OFFSET 0) THEN 'skipped'
            ELSE 'processed'
        END AS status,
        0 AS attempts, NULL AS error, false AS rejected, NULL::text[] AS waits_for,
        false AS invalid, NULL AS label, NULL::timestamptz AS leased_until,
        NULL::timestamptz AS lease_expired_at, false AS is_poison, NULL AS target,
        coalesce(c.processed_at, c.claimed_at) AS time, false AS lacks_id, false AS lacks_payload,
        '{}'::text[] AS claimed_predecessors
    FROM claim c LEFT JOIN sequence_instance i ON i.id = c.sequence_instance_id
    WHERE NOT EXISTS (
        SELECT FROM inbox_messages m WHERE m.message_type = c.id1 AND m.idempotence_id = c.id2 OFFSET 0)";

/// Every name under which a message can have a claim.
pub(crate) const NAMES: &str = "
    WITH owner (name) AS MATERIALIZED (
        SELECT t.message_type FROM sequence_message_type t
        UNION SELECT s.name FROM sequence_type s
        UNION SELECT c.name FROM inbox_consumers c)";

/// Like `CLAIMED`, for packed claims with one of these ids. Only `inbox_lookup` finds them, and it
/// refuses an id that is empty or too long. A sequence with types would repeat the rows of its types.
pub(crate) const PACKED: &str = "
    SELECT NULL, o.name, o.name, k.id, NULL, NULL, NULL, 'claimed', 0,
        format('between %s and %s UTC', to_char(p.claimed_at AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI'),
            to_char(t.before AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI')),
        false, NULL, false, NULL, NULL, NULL, false, NULL, t.before, false, false, '{}'
    FROM owner o
    CROSS JOIN (SELECT DISTINCT id FROM unnest($1) AS id WHERE octet_length(id) BETWEEN 1 AND 1024) AS k
    CROSS JOIN LATERAL inbox_lookup(o.name, k.id) AS p
    CROSS JOIN LATERAL (SELECT (p.attributes ->> 'claimed_before')::timestamptz AS before) AS t
    WHERE p.message_id IS NULL AND t.before IS NOT NULL AND NOT EXISTS (
        SELECT FROM inbox_claims c WHERE c.kind = p.kind AND c.id1 = o.name AND c.id2 = k.id)
      AND (p.kind = 'consumer' OR o.name NOT IN (
        SELECT sequence_name FROM sequence_message_type EXCEPT SELECT message_type FROM sequence_message_type))";

/// The messages of a filter. Dead letters come first, the newest of them at the top. Of all others,
/// the oldest are at the top.
#[rustfmt::skip]
pub(crate) const FILTER: &str = concat!("
    FROM inbox_messages m ", derived!(), "
    WHERE ($1 = '' OR $1 IN (m.name, m.message_type)) AND ($2 = '' OR m.message_type = $2)
      AND ($3 = '' OR e.error = $3) AND ($4::bigint = 0 OR m.sequence_instance_id = $4)
      AND ($6 = '' OR m.kind = $6)
      AND CASE
          WHEN $5 = '' THEN true
          WHEN $7 THEN m.id = ANY (ARRAY(
              SELECT r.id FROM (", records_named!("$5"), ") AS r
              UNION ALL
              SELECT r.id FROM (", contexts_named!("$5"), ") AS i
              JOIN sequenced_message r ON r.sequence_instance_id = i.id))
          ELSE ", contains!("$5", context!(), ", m.name, m.message_type, m.idempotence_id, m.type,
              left(m.last_error, 500)"), "
      END");

pub(crate) const PAYLOADS: &str = "
    SELECT m.id, substring(m.payload FOR 2000), coalesce(left(m.headers::text, 2000), '')
    FROM sequenced_message m WHERE m.id = ANY ($1) AND m.payload IS NOT NULL";
