-- The calls of inbox_take() that the library has answered, and those that SQL has. Needs track_functions = all.
SELECT takes - forwarded, forwarded
FROM (
    SELECT coalesce(sum(calls) FILTER (WHERE funcname = 'inbox_take'), 0)::bigint AS takes,
        coalesce(sum(calls) FILTER (WHERE funcname = '_inbox_take_message'), 0)::bigint AS forwarded
    FROM pg_stat_user_functions) AS counted
