-- Operators and types come from pg_catalog, whatever the schema of the extension contains.
SET LOCAL search_path TO pg_catalog, pg_temp;

@include sql/install/snapshot.sql
@include sql/install/inventory.list
@include sql/extension.list
@include sql/extension/access.sql
