//! The lists in `sql/install` are complete, and upgrades leave nothing else behind.

use inbox_test_support::releases::{INBOX_SQL, RELEASED_INBOX_SQL};

use super::support::{EXTENSION, MOVE, Project, assert_same, installed, lines, released_files};

const OBJECTS: &str = "SELECT replace(oid::regprocedure::text, ',', ', ') FROM pg_proc WHERE pronamespace = 'inbox'::regnamespace
    UNION ALL SELECT relname FROM pg_class WHERE relnamespace = 'inbox'::regnamespace AND relkind IN ('r', 'v', 'S')";

#[test]
fn every_object_is_listed_with_its_edition() {
    for (install, editions) in [
        (EXTENSION, "'both', 'extension'"),
        (INBOX_SQL, "'both', 'standalone', 'uncompiled'"),
    ] {
        let database = installed(install);
        let listed = format!(
            "SELECT signature FROM _inbox_functions() WHERE edition IN ({editions})
             UNION ALL SELECT name FROM _inbox_relations() WHERE edition IN ({editions})"
        );
        let objects = lines(&database, OBJECTS);
        assert_same(
            &lines(&database, &listed),
            &objects,
            "the lists in sql/install",
        );
        let found: i64 = database.value("SELECT count(*) FROM _inbox_objects()");
        assert_eq!(usize::try_from(found).unwrap(), objects.len());
        let unknown = "SELECT name FROM _inbox_relation_privileges() EXCEPT SELECT name FROM _inbox_relations()";
        assert_eq!(lines(&database, unknown), [].into());
    }
}

#[test]
fn exactly_the_frequent_entry_points_may_use_jit() {
    let list = include_str!("../../../sql/install/finish.sql")
        .split(['{', '}'])
        .nth(1)
        .unwrap();
    let listed = list.split(',').map(|name| name.trim().to_owned()).collect();
    let query = "SELECT proname::text FROM pg_proc WHERE pronamespace = 'inbox'::regnamespace AND 'jit=off' <> ALL (proconfig)";
    let found = &lines(&installed(EXTENSION), query) | &lines(&installed(INBOX_SQL), query);
    assert_same(&found, &listed, "functions without jit = off");
}

/// `finish.sql` adds planner settings to an entry point, but overrides none.
#[test]
fn the_catalog_has_each_setting_of_the_source() {
    let settings = "SELECT proname || ' ' || unnest(proconfig) FROM pg_proc WHERE pronamespace = 'inbox'::regnamespace";
    let finish = include_str!("../../../sql/install/finish.sql");
    assert!(INBOX_SQL.contains(finish));
    let source = lines(&installed(&INBOX_SQL.replace(finish, "")), settings);
    assert_eq!(&source - &lines(&installed(INBOX_SQL), settings), [].into());
}

#[test]
fn g13_upgrades_and_moves_drop_old_functions() {
    for (new, upgrade) in [(INBOX_SQL, INBOX_SQL), (EXTENSION, MOVE)] {
        let expected = lines(&installed(new), OBJECTS);
        for release in released_files(upgrade) {
            let database = installed(&release.install);
            database.execute(upgrade);
            assert_same(&lines(&database, OBJECTS), &expected, release.version);
        }
    }
}

#[test]
fn g13_an_older_extension_moves_to_inbox_sql() {
    let definitions =
        "SELECT pg_get_functiondef(oid) FROM pg_proc WHERE pronamespace = 'inbox'::regnamespace";
    let new = installed(INBOX_SQL);
    for version in ["0.4.0", "0.5.0"] {
        let database = installed(&format!("{EXTENSION} VERSION '{version}'"));
        database.execute(include_str!("../../../sql/move/from-extension.sql"));
        database.execute(INBOX_SQL);
        for query in [OBJECTS, definitions] {
            assert_same(&lines(&database, query), &lines(&new, query), version);
        }
    }
}

#[test]
fn g13_an_inbox_without_comments_and_privileges_is_upgraded() {
    for released in &RELEASED_INBOX_SQL[1..] {
        let database = installed(released);
        Project::new(&database).run(
        "pg_dump --no-comments --no-acl -f dump.sql; psql -v ON_ERROR_STOP=1 -c 'DROP SCHEMA inbox CASCADE' -f dump.sql",
    );
        database.execute(INBOX_SQL);
        assert_same(
            &lines(&database, OBJECTS),
            &lines(&installed(INBOX_SQL), OBJECTS),
            "objects",
        );
        assert!(!database.value::<bool>(
            "SELECT has_function_privilege('public', 'inbox_skip(bigint)', 'EXECUTE')"
        ));
    }
}

#[test]
fn objects_of_users_are_left_alone() {
    let database = installed(RELEASED_INBOX_SQL[1]);
    database.execute(
        "CREATE FUNCTION _inbox_mine(point) RETURNS int RETURN 1;
         CREATE FUNCTION inbox_claim(point) RETURNS int SET work_mem = '1MB' RETURN 1;
         CREATE VIEW buffered_message AS SELECT 1 AS secret",
    );
    let theirs = "SELECT p::text FROM pg_proc p WHERE pronamespace = 'inbox'::regnamespace AND proargtypes[0] = 'point'::regtype
        UNION ALL SELECT c::text FROM pg_class c WHERE relname = 'buffered_message'";
    let before = lines(&database, theirs);
    assert_eq!(before.len(), 3);
    database.execute(INBOX_SQL);
    database.execute("SELECT inbox_grant('operator', 'operator')");
    assert_same(&lines(&database, theirs), &before, "objects of users");
}
