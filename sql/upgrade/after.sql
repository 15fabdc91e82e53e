-- The end of an upgrade from 0.1.0 or 0.2.0.

ALTER EXTENSION sequential_inbox DROP TABLE @extschema@.old_buffered_message;
DROP TABLE @extschema@.old_buffered_message;
ALTER TABLE @extschema@.sequence_instance DROP COLUMN old_state;
ALTER TABLE @extschema@.sequenced_message DROP COLUMN old_state;

-- The install script copies the comments of the first table when it creates the other two.
SELECT @extschema@._inbox_comment_columns('inbox_claim_' || generate_series(1, 2), 'inbox_claim_0', VARIADIC '{}');

-- Releases messages that do not have to wait by the rules of this version.
SELECT @extschema@._inbox_release_successors(@extschema@._inbox_declaration(i.name), i)
FROM @extschema@.sequence_instance i
WHERE i.id IN (SELECT m.sequence_instance_id FROM @extschema@.sequenced_message m);
