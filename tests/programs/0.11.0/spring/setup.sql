SELECT inbox.inbox_declare_sequence('greedy', ordering => 'position');

CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF current_query() LIKE '%inbox_take%' AND NEW.context_id = 'take' THEN RAISE out_of_memory; END IF;
    RETURN NEW;
END $$;
CREATE TRIGGER refuse BEFORE INSERT ON inbox.sequence_instance FOR EACH ROW EXECUTE FUNCTION refuse();
