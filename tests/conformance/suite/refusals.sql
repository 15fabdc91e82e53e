-- Makes the inbox fail when it writes a message whose id begins with "refused".
--
--     what   'failure' (also a postponement), 'lease', 'arrival' (any other write), or 'everything'
--     how    with an 'error' of the statement, with one at 'commit', by a 'disconnect', or with a 'full_disk'
CREATE TABLE refusal (what text, how text);
CREATE SEQUENCE refusals MINVALUE 0;

CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path = public AS $$
DECLARE
    kind text := CASE
        WHEN NEW.state = 'FAILED' THEN 'failure' WHEN NEW.leased_until > now() THEN 'lease' ELSE 'arrival' END;
    how  text := (SELECT r.how FROM refusal r WHERE r.what IN (kind, 'everything'));
BEGIN
    IF how = ANY (TG_ARGV) THEN
        PERFORM nextval('refusals');
        IF how = 'disconnect' THEN
            PERFORM disconnect();
        ELSIF how = 'full_disk' THEN
            RAISE disk_full;
        END IF;
        RAISE system_error;
    END IF;
    RETURN NULL;
END $$;

CREATE TRIGGER refuse AFTER INSERT OR UPDATE ON inbox.sequenced_message
    FOR EACH ROW WHEN (NEW.idempotence_id LIKE 'refused%') EXECUTE FUNCTION refuse('error', 'disconnect', 'full_disk');
CREATE CONSTRAINT TRIGGER refuse_commit AFTER INSERT OR UPDATE ON inbox.sequenced_message INITIALLY DEFERRED
    FOR EACH ROW WHEN (NEW.idempotence_id LIKE 'refused%') EXECUTE FUNCTION refuse('commit');
