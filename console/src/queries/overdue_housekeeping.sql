-- A row if housekeeping is overdue, with the limit of the alert in monitoring/alerts.yml.

SELECT last_housekeeping_at AS ran_at FROM inbox_settings
WHERE last_housekeeping_at IS NULL OR last_housekeeping_at < now() - interval '15 minutes';
