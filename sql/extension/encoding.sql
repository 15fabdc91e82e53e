-- The library can only read UTF-8. Other databases get the SQL twins of its functions.
DO $uncompiled$ BEGIN IF getdatabaseencoding() <> 'UTF8' THEN
@include sql/standalone/uncompiled.sql
END IF; END $uncompiled$;
