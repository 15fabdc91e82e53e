# A take that has waited for the claim of its message looks again: the message may have failed meanwhile (G1, G5, G6).

setup { CALL start_again(); }
setup { DO $$ BEGIN PERFORM inbox_declare_sequence('line', ordering => 'arrival'); END $$; }
setup { DO $$ BEGIN PERFORM inbox_declare_sequence('numbers', ordering => 'position'); END $$; }

session failing
step f_begin        { BEGIN; }
step f_plain_due    { SELECT inbox_record_failure('plain', 'm1', NULL, 'p', 'broken', backoff => '0'); }
step f_plain_dead   { SELECT inbox_record_failure('plain', 'm1', NULL, 'p', 'broken', max_attempts => 2); }
step f_plain_later  { SELECT inbox_record_failure('plain', 'm1', NULL, 'p', 'broken', backoff => '1 hour'); }
step f_plain_bare   { SELECT inbox_fail('plain', 'm1'); }
step f_retry        { SELECT inbox_retry(id) FROM inbox_dead_letters; }
step f_lock_record  { SELECT FROM sequenced_message FOR UPDATE; }
step f_in_context   { SELECT inbox_record_failure('line', 'm1', 'k', 'p', 'broken', backoff => '1 hour'); }
step f_no_payload   { SELECT inbox_fail('line', 'm1', inbox_sequence('line', 'elsewhere')); }
step f_invalid      { SELECT inbox_record_failure('line', 'm1', '', 'p', 'broken'); }
step f_no_position  { SELECT inbox_record_failure('numbers', 'm1', 'k', 'p', "position" => 0); }
step f_first        { SELECT inbox_record_failure('orders', 'm1', 'order-1', 'p', 'broken', 'first', backoff => '1 hour'); }
step f_take_first   { SELECT inbox_take('orders', 'm1', 'order-1', 'p', 'first'), inbox_done(); }
step f_take         { SELECT inbox_take('line', 'm1', 'k', 'p'); }
step f_commit       { COMMIT; }
step f_rollback     { ROLLBACK; }

session taking
step t_plain        { SELECT inbox_take('plain', 'm1', NULL, 'p'), inbox_done(); }
step t_no_context   { SELECT inbox_take('line', 'm1', NULL, 'p'), inbox_done(); }
step t_retry        { SELECT inbox_take('line', 'm0', 'k'), inbox_done(); }
step t_take         { SELECT inbox_take('line', 'm1', 'k', 'p'), inbox_done(); }
step t_batch        { SELECT inbox_take_batch('line', ARRAY['m1'], ARRAY['k'], ARRAY['p']::bytea[]), inbox_done(); }
step t_first        { SELECT inbox_take('numbers', 'm1', 'k', 'p', "position" => 1), inbox_done(); }
step t_same_order   { SELECT inbox_take('orders', 'm1', 'order-1', 'p', 'first'), inbox_done(); }
step t_other_order  { SELECT inbox_take('orders', 'm1', 'order-2', 'p', 'first'), inbox_done(); }
step t_put          { SELECT inbox_put('line', 'm1', 'k', 'p'); }
step t_stored       { SELECT idempotence_id, context_id, status, waits_for = ARRAY['the next poll'] AS has_no_place FROM inbox_messages ORDER BY 1; }

session neighbour
step n_fail         { SELECT inbox_record_failure('line', 'm0', 'k', 'p', 'broken', backoff => '0'); }
step n_lock         { BEGIN; SELECT inbox_take('line', 'm0', 'k'); }
step n_rollback     { ROLLBACK; }
step n_poll         { SELECT id FROM inbox_poll('line'); }

# A retry that has just become a dead letter, or got a new backoff, does not run. One that is due again does.
permutation f_plain_due f_begin f_plain_dead t_plain f_commit t_stored
permutation f_plain_due f_begin f_plain_later t_plain f_commit t_stored
permutation f_plain_due f_begin f_plain_due t_plain f_commit t_stored

# Nor does a new message, or the resend of a failure without a payload, if it has just failed with one.
permutation f_begin f_plain_later t_plain f_commit t_stored
permutation f_plain_bare f_begin f_plain_later t_plain f_commit t_stored

# An invalid dead letter that an operator has just retried no longer yields. Otherwise both would run.
permutation f_invalid f_begin f_retry t_take f_commit t_stored

# The take of a retry waits for its record, instead of answering that it is not its turn.
permutation n_fail f_begin f_lock_record t_retry f_commit

# A failure with a context stops a delivery of the same id without one. Otherwise both would run.
permutation f_begin f_in_context t_no_context f_commit t_stored

# The context has got a line during the wait, so the message joins it. If a handler has that line, it gets its place later.
permutation f_begin f_take t_take n_fail f_rollback t_stored n_poll
permutation f_begin f_take t_batch n_fail f_rollback t_stored
permutation f_begin f_take t_take n_fail n_lock f_rollback t_stored n_rollback n_poll

# A resend that must leave its old line cannot be stored without a place, and must not wait for the new line while it
# has the claim. It raises 40001, and succeeds when it is repeated.
permutation f_begin f_no_payload t_take n_fail n_lock f_commit n_rollback t_stored t_take t_stored

# If it knew of its stored copy from the start, it gives the claim back and waits for the line instead.
permutation f_invalid f_begin f_take t_take n_fail n_lock f_rollback n_rollback t_stored n_poll

# A valid delivery replaces an invalid one that has become a dead letter during the wait, as it would have afterwards.
permutation f_begin f_no_position t_first f_commit t_stored
permutation f_begin f_invalid t_take f_commit t_stored

# A put cannot replace such a failure while a handler has the line.
permutation n_fail f_begin f_no_payload n_lock t_put f_commit n_rollback t_put t_stored

# With release conditions, the take waits for the instance, or from another context for the claim. The message has then
# failed or was processed, and does not run.
permutation f_begin f_first t_same_order f_commit t_stored
permutation f_begin f_first t_other_order f_commit t_stored
permutation f_begin f_take_first t_same_order f_commit t_stored
