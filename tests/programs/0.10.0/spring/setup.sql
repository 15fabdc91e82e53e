SELECT inbox.inbox_declare_sequence('refused', ordering => 'position');

-- The take of a new context fails with the SQLSTATE that is its name.
CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF current_query() LIKE '%inbox_take%' THEN RAISE USING ERRCODE = NEW.context_id; END IF;
    RETURN NEW;
END $$;
CREATE TRIGGER refuse BEFORE INSERT ON inbox.sequence_instance FOR EACH ROW EXECUTE FUNCTION refuse();
