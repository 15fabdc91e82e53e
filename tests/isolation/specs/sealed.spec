# Batches and housekeeping meet a consumer that is at work in the ring (G1, G9). ring.spec has the gate itself.

setup { CALL start_again(); }
# The claim of m is in the oldest table, and that of n in the current one. Packing copies m, because it has attributes.
setup { DO $$ BEGIN PERFORM inbox_claim('billing', 'm'), inbox_annotate('billing', 'm', jsonb_build_object('a', 1)); END $$; }
setup { UPDATE inbox_claim_ring SET generation = 2, sealed_at = now(), oldest_sealed_at = now(); }
setup { DO $$ BEGIN PERFORM inbox_claim('billing', 'n'); END $$; }

session consumer
step c_release  { BEGIN; SELECT inbox_release('billing', 'm'); }
step c_claim    { BEGIN; SELECT inbox_claim('billing', 'o'); }
step c_receive  { SELECT decision FROM inbox_receive('first', '1', 'order-1'); }
step c_commit   { COMMIT; }
step c_rollback { ROLLBACK; }

session other
step o_batch    { SELECT inbox_claim_batch('billing', ARRAY['m', 'n']); }

session keeper
step k_begin    { BEGIN; CALL set_locally('rotation_lock_timeout', '1min'); }
step k_pack     { CALL set_locally('claim_table_size', '0'); SELECT _inbox_pack(500); }
step k_known    { SELECT state FROM inbox_lookup('billing', 'm'); }
# A rotation is due and has failed once, and the instance of order-1 can be deleted.
step k_failed
{
    UPDATE inbox_claim_ring SET sealed_at = '2000-01-01', oldest_sealed_at = '2000-01-01';
    INSERT INTO inbox_housekeeping_status (ran_at, gate_failures) VALUES (now(), 1);
    UPDATE sequence_instance SET state = 'CLOSED', retain_until = '2000-01-01';
}
step k_rotate   { SELECT removed FROM inbox_housekeeping(); }
step k_rollback { ROLLBACK; }

# A sealed claim is being given back. A batch waits for that, and gets the message if the claim is gone.
permutation c_release o_batch c_commit
permutation c_release o_batch c_rollback

# Packing waits, too. It must not copy the claim that it has seen before the wait.
permutation c_release k_begin k_pack c_commit k_known k_rollback

# Housekeeping waits at the gate for a consumer. It must not hold an instance then, for which that consumer would wait.
permutation k_failed c_claim k_begin k_rotate c_receive c_commit k_rollback
