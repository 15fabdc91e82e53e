# Concurrent deliveries of a message without an id leave one dead letter, also if only one of them has its context, as
# when a client of 0.17.0 shares a consumer group with a later one.

setup { CALL start_again(); }
setup { DO $$ BEGIN PERFORM inbox_declare_sequence('line', ordering => 'arrival'); END $$; }

session first
setup               { BEGIN; }
step f_in_context   { SELECT inbox_record_failure('line', NULL, 'k', 'p', headers => jsonb_build_object('identity_error', 'Bad')); }
step f_no_context   { SELECT inbox_record_failure('line', NULL, NULL, 'p', headers => jsonb_build_object('identity_error', 'Bad')); }
step f_commit       { COMMIT; }

session second
step s_in_context   { SELECT inbox_record_failure('line', NULL, 'k', 'p', headers => jsonb_build_object('identity_error', 'Bad')); }
step s_no_context   { SELECT inbox_record_failure('line', NULL, NULL, 'p', headers => jsonb_build_object('identity_error', 'Bad')); }
step s_next         { SELECT inbox_take('line', 'next', 'k', 'p'), inbox_done(); }
step s_stored       { SELECT left(idempotence_id, 8) AS id, context_id, status FROM inbox_messages ORDER BY 1; }

permutation f_in_context s_in_context f_commit s_next s_stored
permutation f_in_context s_no_context f_commit s_next s_stored
permutation f_no_context s_in_context f_commit s_next s_stored
