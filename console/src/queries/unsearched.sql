-- The newest context and the newest stored message beyond the newest $1, or 0 where there are fewer.
--
-- Example: EXECUTE q(50000);

SELECT coalesce((SELECT i.id FROM sequence_instance i ORDER BY i.id DESC OFFSET $1 LIMIT 1), 0) AS contexts,
    coalesce((SELECT r.id FROM sequenced_message r ORDER BY r.id DESC OFFSET $1 LIMIT 1), 0) AS messages;
