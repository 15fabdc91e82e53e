-- Statements that fail with personal data in them, for the tests of each driver and ORM.
--
-- A test's handler runs the statement of each row, or inserts its value into a column with CHECK (is_acceptable(…)).
-- The message has the row's id. wrong_headlines() then judges the errors that the package has stored.

CREATE TABLE card (holder text PRIMARY KEY CHECK (holder NOT LIKE 'bad%'), number bigint NOT NULL, code integer, data jsonb);
INSERT INTO card VALUES ('Ada Lovelace', 1);

CREATE FUNCTION is_acceptable(value text) RETURNS boolean LANGUAGE sql
RETURN CASE WHEN value LIKE '%as a number' THEN value::integer > 0 ELSE value NOT LIKE '%Lovelace%' END;

-- `cause` is a pattern that the headline must still match.
CREATE TABLE failing (id text, statement text, value text, cause text);
INSERT INTO failing VALUES
    ('unique', $$INSERT INTO card VALUES ('Ada Lovelace', 4111111111111111, 737)$$, NULL, 'unique constraint'),
    ('not null', $$insert into card (holder, code) values ('Bo O''Lovelace', 737)$$, NULL, 'not-null constraint'),
    ('check', E'UPDATE card SET code = 737, holder = ''bad "x")\nCaused by: Lovelace\n    at Lovelace''', NULL,
        'check constraint'),
    ('bad input', $$SELECT 737, CAST('Lovelace 4111 1111' AS integer)$$, NULL, 'invalid input syntax'),
    ('quotes', $$SELECT CAST('a" Lovelace "b'' Lovelace' AS date)$$, NULL, 'invalid input syntax'),
    ('line break', E'SELECT CAST(''a" Lovelace\nLovelace'' AS uuid)', NULL, 'invalid input syntax'),
    ('range', $$UPDATE card SET code = '4111111111111111'$$, NULL, 'out of range'),
    ('json', $$UPDATE card SET data = '{"code": 737, "holder": Lovelace}'$$, NULL, 'invalid input syntax'),
    ('near a literal', $$INSERT INTO card VALUES ('x' 'Ada Lovelace', 737)$$, NULL, 'syntax error'),
    ('near a number', $$DELETE FROM card WHERE code BETWEEN 737 737$$, NULL, 'syntax error'),
    ('no quotes', $$SELECT 737 FROM card WHERE holder = Lovelace$$, NULL, 'does not exist'),
    ('parameter', NULL, E'Ada "x" O''Lovelace 737\nLovelace 4111111111111111', 'check constraint'),
    ('bad parameter', NULL, E'a" Lovelace 737\nLovelace as a number', 'invalid input syntax');

-- Describes each message whose error is missing, or whose headline has a value, has lost the cause, or is not stable.
-- sqlx ends an error with a line number of PostgreSQL's source, which could be any number.
CREATE FUNCTION wrong_headlines(schema name) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    PERFORM set_config('search_path', format('%I, %s', schema, current_setting('search_path')), true);
    RETURN (
        SELECT coalesce(string_agg(format(E'%s: %s\n    of %s', f.id, headline, left(m.last_error, 600)), E'\n'), '')
        FROM failing f LEFT JOIN inbox_messages m ON m.idempotence_id = f.id, _inbox_error_headline(m.last_error) AS headline
        WHERE (headline ~* f.cause AND headline !~* 'lovelace|4111|(?<!at line )737'
            AND _inbox_error_headline(headline) = headline) IS NOT TRUE);
END $$;
