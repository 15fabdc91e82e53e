-- A session can only switch its notifications off. All other settings are in the table inbox_setting.
CREATE OR REPLACE FUNCTION @extschema@._inbox_read_parameter(name text) RETURNS text
LANGUAGE sql STABLE RETURN CASE
    WHEN name = 'notify' AND current_setting('sequential_inbox.notify', true) = 'off' THEN 'off'
END;
