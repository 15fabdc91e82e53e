# Which contexts a batch locks, and in which order. A batch must not starve a retry, nor deadlock with one that has other ids.

setup { CALL start_again(); }
setup { DO $$ BEGIN PERFORM inbox_declare_sequence('line', ordering => 'arrival'), inbox_declare_sequence('numbers', ordering => 'position'); END $$; }

session reader
step r_line     { BEGIN; SELECT inbox_take_batch('line', ARRAY['m2', 'x1', 'm3'], ARRAY['k', 'x', 'k'], array_fill('p'::bytea, ARRAY[3])); }
step r_next     { BEGIN; SELECT inbox_take_batch('line', ARRAY['m4', 'x2'], ARRAY['k', 'x'], array_fill('p'::bytea, ARRAY[2])); }
step r_old      { BEGIN; SELECT inbox_take_batch('line', ARRAY['m0', 'x1'], ARRAY['k', 'x'], array_fill('p'::bytea, ARRAY[2])); }
step r_numbers  { BEGIN; SELECT inbox_take_batch('numbers', ARRAY['n2', 'x1', 'n3'], ARRAY['k', 'x', 'k'], array_fill('p'::bytea, ARRAY[3]),
                      positions => ARRAY[2, 1, 3]); }
step r_orders   { BEGIN; SELECT inbox_take_batch('orders', ARRAY['b1', 'x1'], ARRAY['order-1', 'x'], array_fill('p'::bytea, ARRAY[2]),
                      ARRAY['second', 'first']); }
step r_repeated { BEGIN; SELECT inbox_take_batch('numbers', ARRAY['a1', 'a1', 'n2', 'z1'], ARRAY['a', 'a', 'k', 'z'],
                      array_fill('p'::bytea, ARRAY[4]), positions => ARRAY[1, 1, 2, 1]); }
step r_large    { BEGIN; SELECT inbox_take_batch('numbers', ARRAY['a1', 'n2', 'z1'], ARRAY['a', 'k', 'z'],
                      ARRAY[repeat('p', 1048577), 'p', 'p']::bytea[], positions => ARRAY[1, 2, 1]); }
step r_done     { DO $$ BEGIN PERFORM inbox_done(); END $$; COMMIT; }

session worker
step w_old          { SELECT inbox_take('line', 'm0', 'k', 'p'), inbox_done(); }
step w_fail_line    { SELECT inbox_record_failure('line', 'm1', 'k', 'p', backoff => '0'); }
step w_fail_number  { SELECT inbox_record_failure('numbers', 'n1', 'k', 'p', "position" => 1, backoff => '0'); }
step w_fail_order   { SELECT inbox_record_failure('orders', 'a1', 'order-1', 'p', type => 'first', backoff => '0'); }
step w_poll         { SELECT id FROM unnest(ARRAY['line', 'numbers', 'orders']) AS consumer, inbox_poll(consumer); }
step w_line         { BEGIN; SELECT inbox_take('line', 'm1', 'k'); }
step w_number       { BEGIN; SELECT inbox_take('numbers', 'n1', 'k', 'p', "position" => 1); }
step w_order        { BEGIN; SELECT inbox_take('orders', 'a1', 'order-1', type => 'first'); }
step w_instance     { DO $$ BEGIN PERFORM inbox_sequence('numbers', 'k'); END $$; }
step w_done         { DO $$ BEGIN PERFORM inbox_done(); END $$; COMMIT; }
step w_expire       { UPDATE sequence_instance SET retain_until = '2000-01-01' WHERE name = 'line'; }
step w_housekeeping { SELECT removed FROM _inbox_expire_messages(100); }

session other
step o_batch { SELECT inbox_take_batch('numbers', ARRAY['a2', 'z2'], ARRAY['a', 'z'], ARRAY['p', 'p']::bytea[], positions => ARRAY[2, 2]), inbox_done(); }

# A retry runs while a batch that has stored messages behind it is open. Those come after it, in order.
permutation w_fail_line r_line w_poll w_line w_done r_done w_poll
permutation w_fail_number r_numbers w_poll w_number w_done r_done w_poll
permutation w_fail_order r_orders w_poll w_order w_done r_done w_poll

# The same if the batch only has a duplicate of that context.
permutation w_old w_fail_line r_old w_poll r_done

# The batch does not wait for the retry's handler, and the next batch does not overtake although that has closed the line.
permutation w_fail_line w_line r_line w_done r_done r_next r_done w_poll

# Housekeeping does not delete the closed line before the batch commits.
permutation w_fail_line r_line w_line w_done w_expire w_housekeeping r_done w_poll

# A new context is created in its turn, even if its message is left to a single call.
permutation w_instance w_number r_repeated o_batch w_done r_done
permutation w_instance w_number r_large o_batch w_done r_done
