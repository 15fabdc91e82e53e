# The first messages of a context share one sequence instance.
#
#     one   sequence = 2 ------------------- commit        or  rollback
#     two            sequence ...waits...           = 2         = its own

setup { CALL start_again(); }
setup { DO $$ BEGIN PERFORM inbox_declare_sequence('entries', '1 day', jsonb_build_array(declared('entry'))); END $$; }

session one
step o_begin    { BEGIN; }
step o_sequence { SELECT inbox_sequence('orders', 'new'); }
step o_delete   { DELETE FROM sequence_instance WHERE id = 1; }
step o_order    { SELECT inbox_declare_sequence('entries', '1 day', jsonb_build_array(declared('entry')), 'position'); }
step o_drop     { SELECT inbox_drop_sequence('entries'); }
step o_commit   { COMMIT; }
step o_rollback { ROLLBACK; }

session two
step t_begin    { BEGIN; }
step t_receive  { SELECT decision, sequence_instance_id FROM inbox_receive('first', '1', 'new'); }
step t_claim    { SELECT inbox_claim('first', '1', 1); }
step t_snapshot { BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT; }
step t_sequence { SELECT inbox_sequence('entries', 'new'); }
step t_commit   { COMMIT; }

session later
step l_next     { SELECT next_position FROM sequence_instance WHERE name = 'entries'; }
step l_stored   { SELECT context_id, (SELECT count(*) FROM inbox_claims c WHERE c.sequence_instance_id = i.id) AS claims FROM sequence_instance i; }

permutation o_begin o_sequence t_receive o_commit l_stored
permutation o_begin o_sequence t_receive o_rollback l_stored

# The deletion of an instance waits for a claim, and deletes that, too. housekeeping.spec has the other order.
permutation t_begin t_claim o_delete t_commit l_stored

# The first message waits for a new declaration, and follows it.
permutation o_begin o_order t_sequence o_commit l_next
permutation o_begin o_drop t_sequence o_commit l_next
permutation t_snapshot o_order t_sequence t_commit
