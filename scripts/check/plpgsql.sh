#!/usr/bin/env bash
# Checks all PL/pgSQL functions of the extension with plpgsql_check. Debian has it for its own Postgres only.

. "$(dirname "$0")/../lib/common.sh"
. scripts/lib/packages.sh
load_setup

need_extension plpgsql_check "postgresql-$PG-plpgsql-check"
. scripts/lib/on-server.sh

# Implicit casts are wanted, and so these warnings are off. Composite OUT parameters only failed before PostgreSQL 11.
# An assignment to `ignored` discards a result on purpose: unlike PERFORM, it needs no statement.
problems=$(on_database postgres --tuples-only --no-align --file=- <<'SQL'
BEGIN;
SET client_min_messages = warning;
CREATE EXTENSION IF NOT EXISTS sequential_inbox;
CREATE EXTENSION plpgsql_check;
SELECT p.oid::regprocedure, c.lineno, c.level, c.message, c.detail, c.query
FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang AND l.lanname = 'plpgsql'
LEFT JOIN pg_trigger t ON t.tgfoid = p.oid
CROSS JOIN plpgsql_check_function_tb(p.oid, coalesce(t.tgrelid, 0), fatal_errors => false, other_warnings => false, performance_warnings => false, security_warnings => true) AS c
WHERE p.proname ~ '^_?inbox_' AND NOT c.message ^@ 'composite OUT variable'
  AND c.message <> 'never read variable "ignored"';
SELECT 'no function was checked' WHERE NOT EXISTS (SELECT FROM pg_proc WHERE proname ~ '^_?inbox_');
ROLLBACK;
SQL
)
[ -z "$problems" ] || fail "plpgsql_check:"$'\n'"$problems"
say "plpgsql_check has found nothing"
