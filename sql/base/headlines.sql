-- The headline of an error: what can be shown or kept of it without the values of its message.
--
-- A library can put a statement, its parameters or a row anywhere into an error, and PostgreSQL escapes neither the
-- quotes nor the line breaks in a value. Nothing tells where a value ends, so these functions do not look for values.
-- They keep the start of the first line for as long as it is plain words, and an unknown form only loses more of it.
--
-- The patterns write {0,1} for a question mark, which some drivers would take for a placeholder.

-- Returns the start of a line, up to the first character that could open a value, such as a quote, a bracket or "=".
CREATE OR REPLACE FUNCTION @extschema@._inbox_plain_start(line text) RETURNS text
LANGUAGE sql IMMUTABLE RETURN left(line, length(line) - length(regexp_replace(line,
    -- The class, and that of the driver's error, which SQLAlchemy adds in brackets.
    $re$^([\w.$]+: (\([\w.]+\) ){0,1}){0,1}$re$
    -- Words and punctuation, an HTTP status in brackets, and the names that PostgreSQL quotes for a constraint.
    || $re$([\w .,:;!\077/#%&+*@-]|\(\)| -> |n't\M|\w\w's\M|[[(][45]\d\d[])]$re$
    || $re$|(constraint|relation|table|in column) "[\w#]+")*$re$, '')));

-- Returns which of PostgreSQL's usual complaints an error has, if any. An ORM often has it in a later line, where only
-- such a fixed text is sure to be no value.
CREATE OR REPLACE FUNCTION @extschema@._inbox_known_complaint(error text) RETURNS text
LANGUAGE sql IMMUTABLE RETURN regexp_substr(error,
    'violates (check|exclusion|foreign key|not-null|unique) constraint|invalid input (syntax|value)|syntax error'
    '|value too long|out of range|numeric field overflow|division by zero|does not exist|permission denied'
    '|deadlock detected|could not serialize access|(lock|statement) timeout');

-- Returns an error's class, the plain words of its first line, and its SQLSTATE if the text names it. "..." stands for
-- the rest of the line, and "#" for a long number or an email address. The headline of a headline is the same again.
--
-- The console calls this for each error that it shows, so later releases must keep its name and its parameter.
CREATE OR REPLACE FUNCTION @extschema@._inbox_error_headline(error text) RETURNS text
LANGUAGE plpgsql IMMUTABLE STRICT AS $$
DECLARE
    labelled CONSTANT text := $re$ *\({0,1}SQL {0,1}(STATE|State|state)\W{1,3}\d[0-9A-Z]{4}\M[])]{0,1}$re$;
    start    text COLLATE "default" := ltrim(left(error, 5000), chr(10) || chr(13) || ' ');
    line     text COLLATE "default" := rtrim(left(split_part(start, chr(10), 1), 300), chr(13) || ' ');
    is_whole boolean := line = start;
    code     text COLLATE "default";
    shown    text COLLATE "default";
    rest     text COLLATE "default";
BEGIN
    IF strpos(start, 'SQL') > 0 THEN
        code := regexp_substr(regexp_substr(start, labelled), $re$\d\w{4}$re$);
        line := regexp_replace(line, labelled, '');
    END IF;
    shown := @extschema@._inbox_plain_start(line);
    rest := substr(line, length(shown) + 1);
    -- If the whole error has only two more quotes, the second one must end the value. Words can follow it.
    IF rest <> '' AND is_whole AND rest ~ $re$^("[^"]*"|'[^']*')[:,]{0,1}( [\w.,:;-]+)+\Z$re$ THEN
        shown := shown || '...' || regexp_substr(rest, $re$[^"']*\Z$re$);
    ELSIF rest <> '' THEN
        shown := ltrim(rtrim(shown) || ' ...');
    END IF;
    -- A statement, and what follows these labels, can have values without quotes.
    shown := regexp_replace(shown,
        $re$\m(select\M|(insert|merge) +into\M|update +\S+ +set\M|delete +from\M|(detail|params|parameters):).*$re$,
        $re$\1 ...$re$, 'i');
    -- So can the path of a URL, which HTTP libraries put into their errors.
    shown := regexp_replace(shown, $re$(://[^ /]*/)[^ ]+$re$, $re$\1...$re$, 'g');
    shown := left(regexp_replace(shown, $re$[\w.+-]+@[\w.-]*\w|([A-Za-z-]*\d){4}[A-Za-z\d-]*$re$, '#', 'g'), 200);
    IF (right(shown, 3) = '...' OR right(shown, 1) = ':') AND @extschema@._inbox_known_complaint(shown) IS NULL THEN
        shown := concat_ws(' ', shown, @extschema@._inbox_known_complaint(start));
    END IF;
    RETURN ltrim(concat(shown, ' (SQLSTATE ' || code || ')'));
END $$;

-- Returns a value for sequenced_message.errors with only the headline of each error.
-- Access: operator.
CREATE OR REPLACE FUNCTION @extschema@._inbox_error_headlines(errors jsonb) RETURNS jsonb
LANGUAGE sql IMMUTABLE RETURN (
    SELECT coalesce(jsonb_agg(
        e.failure || jsonb_build_object('error', @extschema@._inbox_error_headline(e.failure ->> 'error'))
        ORDER BY e.n), '[]')
    FROM jsonb_array_elements(errors) WITH ORDINALITY AS e (failure, n));
