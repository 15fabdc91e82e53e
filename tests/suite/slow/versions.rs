//! Released installers and clients take this version for a newer one (G13), although "0.10.0" sorts before "0.9.0".

use inbox_test_support::{
    Database,
    inbox::server_error,
    releases::{INBOX_SQL, RELEASED, RELEASED_INBOX_SQL},
};

/// The `install` of the released clients leaves the inbox alone if this returns a row.
const IS_CURRENT: &str = "
    SELECT 'true' FROM pg_catalog.pg_namespace n
    LEFT JOIN pg_catalog.pg_extension e ON e.extnamespace = n.oid AND e.extname = 'sequential_inbox'
    LEFT JOIN pg_catalog.pg_proc p ON p.pronamespace = n.oid AND p.proname = 'inbox_version'
    WHERE n.nspname = coalesce($1, nullif(current_setting('inbox_install.schema', true), ''), current_schema())
      AND string_to_array($2, '.')::integer[] <= string_to_array(
        substring(coalesce(e.extversion, pg_get_function_sqlbody(p.oid)) FROM '[0-9.]+'), '.')::integer[]";

#[test]
fn g13_a_released_inbox_sql_refuses_to_replace_this_version() {
    let database = Database::bare();
    database.execute(INBOX_SQL);
    let refusal = concat!("has the newer version ", env!("CARGO_PKG_VERSION"));
    for released in RELEASED_INBOX_SQL {
        let error = database.observer().batch_execute(released).unwrap_err();
        assert!(
            server_error(&error).message().contains(refusal),
            "{error:?}"
        );
    }
}

#[test]
fn g13_released_clients_and_migrations_leave_this_version_alone() {
    let functions = "SELECT string_agg(xmin::text, ' ' ORDER BY oid) FROM pg_proc";
    for install in [INBOX_SQL, "CREATE EXTENSION sequential_inbox"] {
        let database = Database::bare();
        database.execute(install);
        let before: String = database.value(functions);
        let releases = RELEASED[2..].iter().zip(RELEASED_INBOX_SQL);
        for (version, file) in releases.skip_while(|(version, _)| **version != "0.7.0") {
            let found = database.observer().query(IS_CURRENT, &[&"public", version]);
            assert_eq!(found.unwrap().len(), 1, "{version}");
            database.execute(&format!("SET inbox_install.keep_newer = on; {file}"));
        }
        assert_eq!(database.value::<String>(functions), before);
    }
}

#[test]
fn g13_a_migration_that_keeps_newer_versions_upgrades_the_last_release() {
    let database = Database::bare();
    database.execute(RELEASED_INBOX_SQL.last().unwrap());
    database.execute(&format!("SET inbox_install.keep_newer = on; {INBOX_SQL}"));
    let version: String = database.value("SELECT inbox_version()");
    assert_eq!(version, env!("CARGO_PKG_VERSION"));
}
