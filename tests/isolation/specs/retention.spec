# Housekeeping moves the date of an instance while a late message or a new retention arrives (G8, G9).

setup { CALL start_again(); }
# The instance is closed, and its day is over. A claim keeps it for 12 more hours. The ring is not due.
setup
{
    DO $$ BEGIN PERFORM inbox_receive('first', 'early', 'order-1'); END $$;
    UPDATE sequential_inbox_idempotence SET processed_at = now() - interval '12 hours';
    UPDATE sequence_instance SET state = 'CLOSED', retain_until = now() - interval '6 hours';
    UPDATE inbox_claim_ring SET sealed_at = 'infinity';
}

session consumer
step c_begin    { BEGIN; }
step c_run      { SELECT decision FROM inbox_receive('second', 'late', 'order-1'); }
step c_wait     { SELECT decision FROM inbox_receive('third', 'late', 'order-1'); }
step c_commit   { COMMIT; }

session operator
step o_later
{
    UPDATE sequential_inbox_idempotence SET processed_at = processed_at - interval '13 hours';
    UPDATE sequence_instance SET retain_until = retain_until - interval '13 hours' WHERE id = 1;
}
# A declaration does not reach the instance behind these.
step o_fill     { SELECT count(inbox_sequence('orders', n::text)) FROM generate_series(1, 1000) AS n; }
step o_raise    { SELECT inbox_declare_sequence(name, '48 hours', messages) FROM sequence_type; }
step o_hours
{
    SELECT s.state, round(extract(epoch FROM s.retain_until - now()) / 3600) AS ends_in,
        round(extract(epoch FROM i.retain_until - now()) / 3600) AS next_look_in
    FROM inbox_sequences s JOIN sequence_instance i USING (id) WHERE id = 1;
}

session keeper
step k_begin    { BEGIN; }
step k_snapshot { BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT; }
step k_run      { SELECT removed, more FROM inbox_housekeeping(); }
step k_commit   { COMMIT; }

# The new date does not know of the late claim, which keeps the instance all the same.
permutation k_begin k_run c_run k_commit o_hours o_later k_run o_hours c_run
# Housekeeping skips the instance of a running handler, and sees its claim the next time.
permutation c_begin c_run k_run c_commit o_hours k_run o_hours
# A message that must wait reopens the instance with a whole retention, in either order.
permutation k_begin k_run c_wait k_commit o_hours
permutation c_begin c_wait k_run c_commit k_run o_hours
# Housekeeping comes back to an instance that it could not give the new retention.
permutation c_wait o_fill o_raise c_begin c_run k_run c_commit o_hours k_run o_hours
permutation o_fill o_raise k_begin k_run c_wait k_commit o_hours
# The snapshot does not show the new retention, and the old one is over.
permutation o_later o_fill k_snapshot o_raise k_run k_commit k_run o_hours
