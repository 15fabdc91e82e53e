# A failed message is resent with another context, while a call works on it in the old one (G5, G6, G7).
# Instance 1 is that of order-1. The sequence "orders" has no lines, so a resend does not lock the old instance there.

setup { CALL start_again(); }
setup
{
    DO $$ BEGIN
        PERFORM inbox_sequence('orders', 'order-2');
        PERFORM inbox_declare_sequence('line', ordering => 'arrival');
        PERFORM inbox_sequence('line', 'k'), inbox_sequence('line', 'l');
    END $$;
}

session resend
step r_due       { SELECT inbox_fail('second', 'm1', 1, retry_after => '0', payload => 'p'); }
step r_begin     { BEGIN; }
# This stops inbox_next() after it has listed the retries of its instance.
step r_stop      { LOCK sequenced_message IN EXCLUSIVE MODE; }
step r_receive   { SELECT decision FROM inbox_receive('second', 'm1', 'order-2', 'p'); }
step r_force     { SELECT inbox_force(id) FROM sequenced_message; }
step r_fail      { SELECT inbox_fail('second', 'm1', inbox_sequence('orders', 'order-2')); }
step r_first_due { SELECT inbox_fail('first', 'm1', 1, retry_after => '0', payload => 'p'); }
step r_first_dead { SELECT inbox_fail('first', 'm1', inbox_sequence('orders', 'order-2')); }
step r_m1_in_k   { SELECT inbox_fail('line', 'm1', inbox_sequence('line', 'k'), payload => 'p'); }
step r_m1_in_l   { SELECT inbox_fail('line', 'm1', inbox_sequence('line', 'l'), payload => 'p'); }
step r_m2_in_l   { SELECT inbox_fail('line', 'm2', inbox_sequence('line', 'l'), payload => 'p'); }
step r_put_in_l  { SELECT inbox_put('line', 'm2', 'l', 'p'); }
step r_lock_l    { SELECT FROM sequence_instance WHERE context_id = 'l' FOR NO KEY UPDATE; }
step r_commit    { COMMIT; }

session late
step l_next      { SELECT idempotence_id FROM inbox_next(1); }
step l_retry     { SELECT inbox_retry(id) FROM sequenced_message; }
step l_skip      { SELECT inbox_skip(id) FROM sequenced_message WHERE idempotence_id = 'm1'; }
step l_claim     { SELECT inbox_claim('line', 'm1', inbox_sequence('line', 'k')); }
step l_m2_to_k   { SELECT decision FROM inbox_receive('line', 'm2', 'k', 'p'); }
step l_stored    { SELECT idempotence_id, context_id, status FROM inbox_messages ORDER BY 1; }

session crossing
step c_m1_to_l   { SELECT decision FROM inbox_receive('line', 'm1', 'l', 'p'); }

# inbox_next() has listed a retry, which a resend then replaces. It must leave that alone, and not undo the force.
permutation r_due r_begin r_stop l_next r_receive r_force r_commit l_stored

# The same, but the message becomes a dead letter of the other context. It must stay one.
permutation r_first_due r_begin r_stop l_next r_first_dead r_commit l_stored

# A retry waits for the claim, and the message fails in another context. The retry must not take it for the old record.
permutation r_due r_begin r_fail l_retry r_commit l_stored

# A skip waits for the old instance. It must follow the message to the new one, and release the message behind it there.
permutation r_m1_in_k r_begin r_m1_in_l r_put_in_l l_skip r_commit l_stored

# inbox_claim() has found no failure, and then waits for one. It begins again, and releases the message behind it.
permutation r_begin r_m1_in_l r_put_in_l l_claim r_commit l_stored

# Two messages swap their contexts. Both resends lock the instance with the lower id first, or they would deadlock.
permutation r_m1_in_k r_m2_in_l r_begin r_lock_l l_m2_to_k c_m1_to_l r_commit l_stored
