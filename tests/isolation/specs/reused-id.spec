# Position ordering: a delivery that has waited for another one with its id is invalid if its position is free, and else a duplicate (G11).

setup { CALL start_again(); }
setup { DO $$ BEGIN PERFORM inbox_declare_sequence('numbers', ordering => 'position'),
    inbox_take('numbers', 'k1', 'k', 'p', "position" => 1), inbox_take('numbers', 'l1', 'l', 'p', "position" => 1), inbox_done(); END $$; }

session first
step f_take { BEGIN; SELECT inbox_take('numbers', 'm', 'k', 'p', "position" => 2), inbox_done(); }
step f_put  { BEGIN; SELECT inbox_put('numbers', 'm', 'k', 'p', "position" => 2); }
step f_fail { BEGIN; SELECT inbox_record_failure('numbers', 'm', 'k', 'p', "position" => 2); }
step f_done { COMMIT; }

session second
step s_take       { SELECT inbox_take('numbers', 'm', 'l', 'p', "position" => 2), inbox_done(); }
step s_put        { SELECT inbox_put('numbers', 'm', 'l', 'p', "position" => 2); }
step s_fail       { SELECT inbox_record_failure('numbers', 'm', 'l', 'p', "position" => 2); }
step s_batch      { SELECT inbox_take_batch('numbers', ARRAY['m'], ARRAY['l'], ARRAY['p']::bytea[], positions => ARRAY[2]), inbox_done(); }
step s_take_again { SELECT inbox_take('numbers', 'm', 'k', 'p', "position" => 2), inbox_done(); }
step s_put_again  { SELECT inbox_put('numbers', 'm', 'k', 'p', "position" => 2); }
step s_snapshot   { BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM sequence_type; }
step s_end        { ROLLBACK; }

session handler
step h_lock { BEGIN; SELECT FROM sequence_instance WHERE context_id = 'l' FOR NO KEY UPDATE; }
step h_end  { COMMIT; }

# The other context has processed, stored or failed it.
permutation f_take s_take f_done
permutation f_put s_take f_done
permutation f_fail s_take f_done
permutation f_fail s_put f_done
permutation f_put s_batch f_done
permutation f_put s_fail f_done

# A put that does not get the lock of its context.
permutation h_lock f_take s_put f_done h_end

# True redeliveries, also with a snapshot from before the message was processed.
permutation f_take s_take_again f_done
permutation f_take s_put_again f_done
permutation f_fail s_put_again f_done
permutation s_snapshot f_take f_done s_take_again s_end
permutation f_put f_done s_snapshot f_take f_done s_put_again s_end
