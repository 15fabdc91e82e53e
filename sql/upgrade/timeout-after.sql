-- The rest of the caller's transaction, such as a migration, has its own lock_timeout again.
SELECT set_config('lock_timeout', current_setting('inbox_install.callers_lock_timeout'), true);
