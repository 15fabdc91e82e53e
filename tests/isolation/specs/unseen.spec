# A context has more in it than its instance shows at first sight: a message that was put during a handler and has no
# place yet, or a position that was processed ahead. Later messages must take both into account (G6, G7).
#
#     handler   takes m1, the last of its line ------------ commit: the instance is closed
#     other                                    puts m2                                        m3 must wait for m2

setup { CALL start_again(); }
setup { DO $$ BEGIN PERFORM inbox_declare_sequence('line', ordering => 'arrival'), inbox_declare_sequence('numbers', ordering => 'position'); END $$; }

session handler
step h_m1       { BEGIN; SELECT inbox_take('line', 'm1', 'k', 'p'); }
step h_n1       { BEGIN; SELECT inbox_take('numbers', 'n1', 'k', 'p', "position" => 1); }
step h_force_n3 { BEGIN; SELECT inbox_put('numbers', 'n3', 'k', 'p', "position" => 3); SELECT inbox_force(id) FROM sequenced_message; }
step h_n3       { SELECT inbox_take('numbers', 'n3', 'k'); }
step h_done     { DO $$ BEGIN PERFORM inbox_done(); END $$; COMMIT; }

session other
step o_put_m1   { SELECT inbox_put('line', 'm1', 'k', 'p'); }
step o_put_m2   { SELECT inbox_put('line', 'm2', 'k', 'p'); }
step o_put_n1   { SELECT inbox_put('numbers', 'n1', 'k', 'p', "position" => 1); }
step o_put_n2   { SELECT inbox_put('numbers', 'n2', 'k', 'p', "position" => 2); }
step o_put_n3   { SELECT inbox_put('numbers', 'n3', 'k', 'p', "position" => 3); }

# This session stops a take of m3 between its first look at the context and its second.
session copy
step c_m3       { BEGIN; SELECT inbox_take('line', 'm3', 'k', 'p'); }
step c_rollback { ROLLBACK; }

session later
step l_take     { SELECT inbox_take('line', 'm3', 'k', 'p'), inbox_done(); }
step l_batch    { SELECT inbox_take_batch('line', ARRAY['m3'], ARRAY['k'], ARRAY['p']::bytea[]), inbox_done(); }
step l_receive  { SELECT decision FROM inbox_receive('line', 'm3', 'k', 'p'); }
step l_rival    { SELECT inbox_put_batch('numbers', ARRAY['rival'], ARRAY['k'], ARRAY['p']::bytea[], positions => ARRAY[3]); }
step l_n2       { SELECT inbox_take('numbers', 'n2', 'k', 'p', "position" => 2), inbox_done(); }
step l_n4       { SELECT inbox_take('numbers', 'n4', 'k', 'p', "position" => 4), inbox_done(); }
step l_stored   { SELECT idempotence_id, status, rejected_because FROM inbox_messages ORDER BY 1; }

# The line is opened and closed while m3 waits for its claim. Only m2 shows that it must wait.
permutation c_m3 l_take o_put_m1 h_m1 o_put_m2 h_done c_rollback l_stored
permutation c_m3 l_batch o_put_m1 h_m1 o_put_m2 h_done c_rollback l_stored
permutation c_m3 l_receive o_put_m1 h_m1 o_put_m2 h_done c_rollback l_stored

# n3 has no place yet, so position 3 looks free behind n2. A later batch must not take it.
permutation o_put_n1 o_put_n2 h_n1 o_put_n3 h_done l_rival l_stored

# Position 3 is forced and processed while n2 waits for the instance. After n2, the next position is 4.
permutation o_put_n1 h_n1 h_done h_force_n3 h_n3 l_n2 h_done l_n4
