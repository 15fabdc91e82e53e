-- The names of the declared sequences.

SELECT s.name FROM sequence_type s ORDER BY 1;
