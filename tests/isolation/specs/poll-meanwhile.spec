# A poll checks a message again when it locks it: the message may have changed since the poll found it (G5).
#
#     poller           finds m1, ...waits...                     checks it again
#     other    stop                           leases m1, commit
#
# The table lock of "stop" lets a poll read, and makes it wait before it locks a record.

setup { CALL start_again(); }
setup { DO $$ BEGIN PERFORM inbox_declare_sequence('line', ordering => 'arrival'); END $$; }

session poller
step p_poll      { SELECT id, alone FROM inbox_poll('plain', lease => '1 hour', max_attempts => 1); }
step p_poll_line { SELECT id, alone FROM inbox_poll('line', lease => '1 hour'); }
step p_stored    { SELECT idempotence_id, status, attempts, leased_until IS NOT NULL AS is_leased FROM inbox_messages; }

session other
step o_put       { SELECT inbox_put('plain', 'm1', NULL, 'p'); }
step o_put_line  { SELECT inbox_put('line', 'm1', 'k', 'p'); }
step o_due       { SELECT inbox_record_failure('plain', 'm1', NULL, 'p', backoff => '0'); }
step o_expire    { SELECT id FROM inbox_poll('plain', lease => '0'); }
step o_stop      { BEGIN; LOCK sequenced_message IN EXCLUSIVE MODE; }
step o_poll      { SELECT id, alone FROM inbox_poll('plain', lease => '1 hour'); }
step o_poll_line { SELECT id, alone FROM inbox_poll('line', lease => '1 hour'); }
step o_give_back { SELECT inbox_postpone('plain', 'm1', NULL, 'p', '0'); }
step o_fail      { SELECT inbox_record_failure('plain', 'm1', NULL, 'p', backoff => '1 hour'); }
step o_fail_line { SELECT inbox_record_failure('line', 'm1', 'k', 'p', backoff => '1 hour'); }
step o_commit    { COMMIT; }

# Two polls find the same message, and only one returns it.
permutation o_put o_stop p_poll o_poll o_commit
permutation o_put_line o_stop p_poll_line o_poll_line o_commit

# Two polls find the same expired lease. The slower one must not count the new lease as a crash.
permutation o_put o_expire o_stop p_poll o_poll o_commit p_stored

# The worker whose lease has expired gives the message back, so it is no suspect any more.
permutation o_put o_expire o_stop p_poll o_give_back o_commit

# A retry gets a new backoff, or the head of a line its first one. The poll must not lease it an hour early.
permutation o_due o_stop p_poll o_fail o_commit p_stored
permutation o_put_line o_stop p_poll_line o_fail_line o_commit p_stored
