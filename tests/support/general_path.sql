-- Turns the ordinary path off. Run it after inbox.sql. All tests of the rules must pass with the general path alone.
CREATE OR REPLACE FUNCTION _inbox_ordinary_delivery(
    intent text, declared sequence_type, consumer text, key text, context text, label text, place bigint,
    has_payload boolean)
RETURNS text
LANGUAGE plpgsql AS $$ BEGIN RETURN 'undecided'; END $$;

-- This fails if the statement above has added an overload instead.
DO $$ BEGIN PERFORM '_inbox_ordinary_delivery'::regproc; END $$;
