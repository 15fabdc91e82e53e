# Operators and consumers want the same message (G1, G6, G8). The second one waits. Then it gets false, duplicate
# or the message. Message 2 is ready.
#
#     consumer   inbox_next() = message ---------------- commit      or  rollback
#     operator                         skip ...waits...         = f      = t

setup { CALL start_again(); }
setup
{
    DO $$ BEGIN
        PERFORM inbox_receive('second', '2', 'order-1', 'payload');
        PERFORM inbox_receive('first', '1', 'order-1');
        PERFORM inbox_declare_sequence('account', '1 day', jsonb_build_array(declared('entry')), 'position');
        PERFORM inbox_receive('entry', 'e2', 'account-1', "position" => 2);
        PERFORM inbox_sequence('account', 'account-2');
    END $$;
}

session consumer
step c_begin    { BEGIN; }
step c_next     { SELECT idempotence_id FROM inbox_next(1); }
step c_fail     { SELECT inbox_fail_message(2, 'broken'); }
step c_resend   { SELECT decision FROM inbox_receive('second', '2', 'order-1'); }
step c_third    { SELECT decision FROM inbox_receive('third', '3', 'order-1'); }
step c_entry    { SELECT decision FROM inbox_receive('entry', 'e1', 'account-1', "position" => 1); }
step c_empty    { SELECT decision FROM inbox_receive('entry', 'f1', 'account-2', "position" => 1); }
step c_commit   { COMMIT; }
step c_rollback { ROLLBACK; }

session operator
step o_begin    { BEGIN; }
step o_snapshot { BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM sequence_type; }
step o_retry    { SELECT inbox_retry(2); }
step o_skip     { SELECT inbox_skip(2); }
step o_close    { SELECT inbox_close(1); }
step o_skip_gap { SELECT inbox_skip_gap(3); }
step o_lock     { SELECT inbox_skip_gap(5); }
step o_fail     { SELECT inbox_fail('entry', 'failed', 5, "position" => 1); }
step o_commit   { COMMIT; }
step o_rollback { ROLLBACK; }

session later
step l_stored   { SELECT idempotence_id, state FROM sequenced_message ORDER BY id; }

# The consumer handles the message.
permutation c_begin c_next o_skip c_commit
permutation c_begin c_next o_skip c_rollback
# It has failed, and is delivered again.
permutation c_fail c_begin c_resend o_retry c_commit
permutation c_fail o_begin o_retry c_resend o_commit

# An instance is closed, or a gap is skipped, while a message arrives.
permutation c_begin c_third o_close c_commit l_stored
permutation o_begin o_close c_third o_commit
permutation c_begin c_entry o_skip_gap c_commit
permutation o_begin o_skip_gap c_entry o_commit
# The position is free when the message arrives, but not when its turn has come.
permutation o_begin o_lock c_empty o_fail o_commit

# An operator with an older snapshot must not decide (G10).
permutation o_snapshot c_next o_skip o_rollback
