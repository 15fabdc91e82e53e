-- The ordinary path of 0.17.0. A call that has waited for the upgrade goes on in its old bodies, and would fail if one
-- of their functions were gone. These leave its message to the general path. Delete them after 0.18.0.

CREATE OR REPLACE FUNCTION @extschema@._inbox_ordinary_path(
    intent text, declared @extschema@.sequence_type, context text, message @extschema@.sequenced_message, payload bytea)
RETURNS text
LANGUAGE sql RETURN 'undecided';

CREATE OR REPLACE FUNCTION @extschema@._inbox_ordinary_plain(
    intent text, declared @extschema@.sequence_type, message @extschema@.sequenced_message, payload bytea)
RETURNS text
LANGUAGE sql RETURN 'undecided';

CREATE OR REPLACE FUNCTION @extschema@._inbox_ordinary_in_order(
    intent text, declared @extschema@.sequence_type, context text, message @extschema@.sequenced_message, payload bytea)
RETURNS text
LANGUAGE sql RETURN 'undecided';

CREATE OR REPLACE FUNCTION @extschema@._inbox_ordinary_arrival(
    declared @extschema@.sequence_type, context text, message @extschema@.sequenced_message, payload bytea,
    is_untyped boolean)
RETURNS text
LANGUAGE sql RETURN 'undecided';

CREATE OR REPLACE FUNCTION @extschema@._inbox_ordinary_position(
    declared @extschema@.sequence_type, instance bigint, context text, message @extschema@.sequenced_message,
    payload bytea, is_untyped boolean)
RETURNS text
LANGUAGE sql RETURN 'undecided';
