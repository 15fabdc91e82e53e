# A call has read the record of a message, and another transaction changes or deletes it before the call has its lock.
# The call must not act on its old copy (G1, G5, G8). moved.spec has the records that change their context.

setup { CALL start_again(); }
setup { DO $$ BEGIN PERFORM inbox_declare_sequence('line', ordering => 'arrival', on_failure => 'skip'); END $$; }
# The ring is not due, so housekeeping only locks what it deletes.
setup { UPDATE inbox_claim_ring SET sealed_at = 'infinity'; }

session other
step o_put          { SELECT inbox_put('plain', 'm1', NULL, 'p'); }
step o_dead         { SELECT inbox_record_failure('line', 'm1', 'k', 'p', max_attempts => 1); }
step o_dead_plain   { SELECT inbox_record_failure('plain', 'm1', NULL, 'p', max_attempts => 1); }
step o_grow_old     { UPDATE sequenced_message SET state_changed_at = '2000-01-01'; }
step o_begin        { BEGIN; }
step o_housekeeping { SELECT FROM inbox_housekeeping(); }
step o_skip         { SELECT inbox_skip(id) FROM sequenced_message; }
step o_take         { SELECT inbox_take('plain', 'm1'), inbox_done(); }
# This stops a batch before it locks its records.
step o_stop_batch   { LOCK sequenced_message IN EXCLUSIVE MODE; }
# This stops inbox_fail() before it looks for the record.
step o_stop_failure { LOCK sequence_message_type; }
step o_commit       { COMMIT; }

session late
step l_retry        { SELECT inbox_retry(id) FROM sequenced_message; }
step l_skip         { SELECT inbox_skip(id) FROM sequenced_message; }
step l_resend       { SELECT inbox_take('line', 'm1', 'k', 'p'), inbox_done(); }
step l_batch        { SELECT inbox_take_batch('plain', ARRAY['m1']), inbox_done(); }
step l_fail         { SELECT result FROM inbox_fail_attempt('plain', 'm1', NULL, 'p', 'broken'); }
step l_stored       { SELECT idempotence_id, state, next_attempt_at IS NOT NULL AS is_queued FROM sequenced_message; }

# An operator retries or skips a dead letter that housekeeping is deleting. The call has claimed the message by then.
# It must give the claim back, or the resend would be dropped as a duplicate.
permutation o_dead o_grow_old o_begin o_housekeeping l_retry o_commit l_resend
permutation o_dead o_grow_old o_begin o_housekeeping l_skip o_commit l_resend

# A message that was skipped meanwhile is neither skipped again nor retried.
permutation o_put o_begin o_skip l_skip o_commit l_stored
permutation o_dead_plain o_begin o_skip l_retry o_commit l_stored

# A batch has found a stored message, which then becomes a dead letter. It must not run.
permutation o_put o_begin o_stop_batch l_batch o_dead_plain o_commit l_stored

# A failure has found a READY message whose handler is running. It must not bring the message back after the commit.
permutation o_put o_begin o_take o_stop_failure l_fail o_commit l_stored
