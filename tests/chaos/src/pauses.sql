-- Pauses, and the check that no handler of the consumer protocol starts during one.

-- The consumer was paused for at least this time: "since" is after the commit of the pause, and "until" before the resume.
CREATE TABLE pause (since timestamptz NOT NULL, until timestamptz);

-- The tables of the effects inherit these columns. The application is named after its style.
CREATE TABLE handler (
    style      text        NOT NULL DEFAULT current_setting('application_name'),
    began_at   timestamptz NOT NULL DEFAULT now(),
    written_at timestamptz NOT NULL DEFAULT clock_timestamp()
);

CREATE VIEW ran_while_paused AS
SELECT format('%s at %s', h.style, h.began_at) AS example
FROM handler h JOIN pause p ON h.began_at > p.since AND h.written_at < p.until
WHERE h.style IN ('take', 'put');
