-- Locks the context with the id $1. The inbox's own lock is weaker, and would still let inbox_put store messages in it.
--
-- Example: EXECUTE q(1);

SELECT FROM sequence_instance i WHERE i.id = $1 FOR UPDATE;
