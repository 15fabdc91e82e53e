//! The objects of an upgraded inbox (G13), and the moves between `client/inbox.sql` and the extension. `formats.rs` tests
//! the stored data.

use std::collections::BTreeSet;

use inbox_test_support::{
    Database,
    filled::{contents, fill, goes_on},
    inbox::{Session, server_error},
    releases::{INBOX_SQL, RELEASES, Release, last_release, sampled, tested_releases},
    retention::claim,
};

use crate::installing::{MOVE, UPDATE, assert_same};

/// Describes every object of the extension. The order of creation and of a table's columns makes no difference.
const CATALOG: &str = "
    WITH member AS (
        SELECT d.classid, d.objid FROM pg_depend d JOIN pg_extension e ON e.oid = d.refobjid
        WHERE d.refclassid = 'pg_extension'::regclass AND d.deptype = 'e' AND e.extname = 'sequential_inbox'),
    relation AS (SELECT c.* FROM member m JOIN pg_class c ON c.oid = m.objid WHERE m.classid = 'pg_class'::regclass)
    SELECT concat_ws(' ', type, identity, obj_description(objid, classid::regclass::name))
        FROM member, pg_identify_object(classid, objid, 0)
    UNION ALL SELECT concat_ws(' ', pg_get_functiondef(p.oid), p.proacl)
        FROM member m JOIN pg_proc p ON p.oid = m.objid WHERE m.classid = 'pg_proc'::regclass
    UNION ALL SELECT concat_ws(' ', relname, relkind, reloptions, relacl, CASE relkind WHEN 'v' THEN pg_get_viewdef(oid) END)
        FROM relation
    UNION ALL SELECT concat_ws(' ', r.relname, CASE r.relkind WHEN 'v' THEN a.attnum END, a.attname,
            format_type(a.atttypid, a.atttypmod), a.attcollation::regcollation, a.attnotnull, a.attidentity, a.attstorage,
            pg_get_expr(d.adbin, d.adrelid), a.attacl, col_description(r.oid, a.attnum))
        FROM relation r JOIN pg_attribute a ON a.attrelid = r.oid AND a.attnum > 0 AND NOT a.attisdropped
        LEFT JOIN pg_attrdef d ON d.adrelid = r.oid AND d.adnum = a.attnum WHERE r.relkind IN ('r', 'v')
    UNION ALL SELECT concat_ws(' ', r.relname, c.conname, pg_get_constraintdef(c.oid))
        FROM relation r JOIN pg_constraint c ON c.conrelid = r.oid AND c.contype <> 'n'     -- see attnotnull
    UNION ALL SELECT concat_ws(' ', pg_get_indexdef(i.indexrelid), obj_description(i.indexrelid, 'pg_class'))
        FROM relation r JOIN pg_index i ON i.indrelid = r.oid
    UNION ALL SELECT concat_ws(' ', 'dumped', c::regclass, condition)
        FROM pg_extension, unnest(extconfig, extcondition) AS d (c, condition) WHERE extname = 'sequential_inbox'
    UNION ALL SELECT concat_ws(' ', 'initial privileges', (pg_identify_object(classoid, objoid, 0)).identity, initprivs) FROM pg_init_privs
        WHERE (classoid, objoid) IN (SELECT classid, objid FROM member)
    UNION ALL SELECT concat_ws(' ', 'version', extversion, default_version, current_setting('sequential_inbox.version'))
        FROM pg_extension JOIN pg_available_extensions ON name = extname WHERE extname = 'sequential_inbox'";

fn catalog(session: &mut Session) -> BTreeSet<String> {
    session.run("LOAD 'sequential_inbox'");
    session
        .query(CATALOG, &[])
        .unwrap()
        .iter()
        .map(|row| row.get(0))
        .collect()
}

/// Creates a database with this version in a separate schema, which is in the search_path.
fn with_version(version: &str) -> Database {
    let database = Database::bare();
    database.execute(&format!(
        "CREATE SCHEMA \"in box\"; ALTER DATABASE {} SET search_path = \"in box\";
         CREATE EXTENSION sequential_inbox SCHEMA \"in box\" VERSION '{version}'",
        database.name()
    ));
    database
}

fn equals_a_new_one<'a>(releases: impl IntoIterator<Item = &'a Release>) {
    let version = env!("CARGO_PKG_VERSION");
    let new = catalog(&mut Session::new(&with_version(version)));
    assert!(new.contains(&format!("version {version} {version} {version}")));
    for release in releases {
        let database = with_version(release.version);
        database.execute(UPDATE);
        let upgraded = catalog(&mut Session::new(&database));
        assert_same(&upgraded, &new, release.version);
    }
}

#[test]
fn g13_an_upgraded_extension_equals_a_new_one() {
    equals_a_new_one([last_release()]);
}

#[test]
fn g13_each_release_has_an_upgrade() {
    let paths: Vec<String> = Database::bare().value(concat!(
        "SELECT array_agg(source) FROM pg_extension_update_paths('sequential_inbox')
         WHERE path IS NOT NULL AND target = '",
        env!("CARGO_PKG_VERSION"),
        "'"
    ));
    for release in RELEASES.iter() {
        assert!(
            paths.iter().any(|it| it == release.version),
            "{}",
            release.version
        );
    }
}

/// A service that starts between a restore and its upgrade gets an error, and goes on afterwards.
#[test]
fn g13_a_skeleton_asks_for_the_upgrade() {
    let database = with_version(last_release().version);
    let mut service = Session::new(&database);
    for call in [
        "SELECT inbox_claim('billing', 'm')",
        "SELECT inbox_take('billing', 'm')",
        "SELECT * FROM inbox_poll('billing')",
        "CALL inbox_run_housekeeping()",
        "TABLE inbox_messages",
    ] {
        let error = service.query(call, &[]).unwrap_err();
        let error = server_error(&error);
        assert_eq!(error.code().code(), "55000", "{call}");
        assert!(error.hint().is_some_and(|it| it.contains(UPDATE)), "{call}");
    }
    database.execute(UPDATE);
    assert!(claim(&mut service, "m"));
}

mod slow {
    use inbox_test_support::releases::last_extension;

    use super::*;
    use crate::installing::installed;

    #[test]
    fn g13_an_extension_of_each_format_is_upgraded_to_equal_a_new_one() {
        equals_a_new_one(tested_releases());
    }

    /// It works with the new library before the upgrade, too.
    #[test]
    fn g13_the_real_extension_of_the_last_release_is_upgraded() {
        let database = installed(last_extension());
        fill(&mut Session::new(&database));
        let others =
            "SELECT concat_ws(' ', inbox_try_claim('old', '1'), inbox_claim_batch('old', '{1,2}'),
            inbox_try_claim('other', 'claimed', inbox_sequence('orders', 'claimed')),
            inbox_take('old', '3', NULL, 'p'), inbox_done())";
        assert_eq!(
            database.value::<String>(others),
            "claimed {f,t} duplicate t "
        );
        database.execute(UPDATE);
        goes_on(&mut Session::new(&database));

        let [upgraded, new] =
            [last_extension(), "CREATE EXTENSION sequential_inbox"].map(|install| {
                catalog(&mut Session::new(&installed(&format!(
                    "{install}; {UPDATE}"
                ))))
            });
        assert_same(&upgraded, &new, "the real extension");
    }

    /// Postgres refuses to drop what a view reads. The upgrade names such a view if it must drop the object.
    #[test]
    fn g13_views_of_users_survive_an_upgrade_or_are_named() {
        for release in sampled(tested_releases()) {
            let database = with_version(release.version);
            database.execute(
                "CREATE VIEW settings AS SELECT * FROM inbox_settings;
                 CREATE VIEW metrics AS SELECT * FROM inbox_metrics();
                 CREATE VIEW skips AS SELECT inbox_skip(0)",
            );
            let dropped: &[&str] = match release.format {
                "0.3" | "0.18" => &[], // these formats have neither
                _ => &["buffered_message", "inbox_status()"],
            };
            for removed in dropped {
                database.execute(&format!("CREATE VIEW outdated AS SELECT * FROM {removed}"));
                let error = database.observer().batch_execute(UPDATE).unwrap_err();
                let error = server_error(&error);
                assert_eq!(error.code().code(), "2BP01", "{error}");
                assert!(
                    error.detail().is_some_and(|it| it.contains(".outdated")),
                    "{error}"
                );
                database.execute("DROP VIEW outdated");
            }
            database.execute(UPDATE);
            for view in ["settings", "metrics", "skips"] {
                assert!(database.value::<i64>(&format!("SELECT count(*) FROM {view}")) > 0);
            }
        }
    }
}

/// Nor does it matter whether backslashes are escapes, which PostgreSQL 19 no longer allows.
#[test]
fn inbox_sql_needs_no_superuser() {
    let database = Database::bare();
    database.execute(&format!(
        "CREATE ROLE inbox_installer; CREATE SCHEMA mine AUTHORIZATION inbox_installer;
         SET ROLE inbox_installer; SET search_path = mine;
         SELECT set_config('standard_conforming_strings', 'off', false)
         WHERE current_setting('server_version_num')::int < 190000;
         {INBOX_SQL}
         SELECT inbox_claim('billing', 'm'), inbox_housekeeping(), inbox_grant('inbox_installer', 'consumer');
         RESET ROLE; DROP OWNED BY inbox_installer; DROP ROLE inbox_installer"
    ));
}

/// The newer file changes a table in the way that sql/internals.md describes.
#[test]
fn g13_a_newer_inbox_sql_keeps_every_message() {
    let version = env!("CARGO_PKG_VERSION");
    let newer = INBOX_SQL.replace(version, "99.0.0").replace(
        "\n$script$,",
        "ALTER TABLE @extschema@.sequence_instance ADD COLUMN IF NOT EXISTS priority integer;\n$script$,",
    );
    let mut session = Session::new(&Database::bare());
    session.run(INBOX_SQL);
    fill(&mut session);
    session.run("UPDATE inbox_setting SET value = '31 days' WHERE name = 'dead_letter_retention'");
    let stored = contents(&mut session);
    session.run(INBOX_SQL);
    assert_eq!(contents(&mut session), stored);
    session.run(&newer);
    session.run(&newer);
    session.run("SELECT priority FROM sequence_instance");
    assert_eq!(
        session.value::<String>("SELECT inbox_version()", &[]),
        "99.0.0"
    );
    goes_on(&mut session);
    let error = session.query(INBOX_SQL, &[]).unwrap_err();
    let error = server_error(&error);
    assert_eq!(error.code().code(), "55000");
    assert_eq!(
        error.detail(),
        Some(&*format!("This file has version {version}."))
    );
}

#[test]
fn g13_an_inbox_moves_to_the_extension_and_back() {
    let database = Database::bare();
    database.execute(&format!(
        "CREATE SCHEMA \"in box\"; ALTER DATABASE {} SET search_path = \"in box\"",
        database.name()
    ));
    // These do not belong to the inbox.
    database.execute(
        "CREATE TABLE inbox_letters (); CREATE FUNCTION inbox_count() RETURNS int RETURN 1;",
    );
    database.execute(INBOX_SQL);
    database.execute(
        "SELECT inbox_claim('billing', 'm');
         SELECT inbox_declare_sequence('s', '1 day', '[{\"type\": \"a\"},
             {\"type\": \"b\", \"releaseCondition\": {\"predecessor\": \"a\"}}]');
         SELECT inbox_receive('b', '1', 'context', 'payload')",
    );
    database.execute(INBOX_SQL);

    database.execute(MOVE);
    let new = catalog(&mut Session::new(&with_version(env!("CARGO_PKG_VERSION"))));
    let moved = catalog(&mut Session::new(&database));
    assert_same(&moved, &new, "the moved inbox");
    let is_public =
        "SELECT has_function_privilege('public', '\"in box\".inbox_count()', 'EXECUTE')";
    assert!(database.value::<bool>(is_public));
    let error = database.observer().batch_execute(INBOX_SQL).unwrap_err();
    assert_eq!(server_error(&error).code().code(), "42710");

    database.execute("SELECT inbox_receive('a', '1', 'context')");
    database.execute(include_str!("../../sql/move/from-extension.sql"));
    database.execute(INBOX_SQL);
    let mut session = Session::new(&database);
    assert!(!claim(&mut session, "m"));
    let next = "SELECT convert_from(payload, 'UTF8') FROM inbox_next(consumers => '{s}')";
    assert_eq!(session.value::<String>(next, &[]), "payload");
    assert!(
        session
            .query("SELECT FROM inbox_check()", &[])
            .unwrap()
            .is_empty()
    );
}

/// Returns the objects that belong to a role.
fn owned_by(database: &Database, role: &str) -> Vec<String> {
    database.value(&format!(
        "SELECT coalesce(array_agg(pg_describe_object(classid, objid, 0)), '{{}}') FROM pg_shdepend
         WHERE refobjid = '{role}'::regrole AND deptype = 'o' AND dbid <> 0"
    ))
}

/// Version 0.3.0 left a moved inbox to the role that had installed the file.
#[test]
fn an_upgrade_takes_a_moved_inbox_from_its_installer() {
    let database = with_version("0.3.0");
    database.execute(
        "CREATE ROLE inbox_installed;
         DO $$ DECLARE name text; BEGIN
             FOR name IN SELECT format('%s %s', i.type, i.identity) FROM pg_extension e
                 JOIN pg_depend d ON d.refclassid = 'pg_extension'::regclass AND d.refobjid = e.oid AND d.deptype = 'e',
                 pg_identify_object(d.classid, d.objid, 0) AS i
                 WHERE e.extname = 'sequential_inbox' AND NOT EXISTS (     -- sequences, array and row types follow by themselves
                     SELECT FROM pg_depend o WHERE (o.classid, o.objid, o.deptype) = (d.classid, d.objid, 'i')) LOOP
                 EXECUTE format('ALTER %s OWNER TO inbox_installed', name);
             END LOOP;
         END $$",
    );
    assert!(owned_by(&database, "inbox_installed").len() > 80);
    database.execute("ALTER EXTENSION sequential_inbox UPDATE");
    assert_eq!(owned_by(&database, "inbox_installed"), [""; 0]);
    database.execute("SET ROLE inbox_installed; SELECT inbox_release('billing', 'm')");
}

/// The background worker runs as a superuser, so the role that has installed the file must not own anything.
#[test]
fn a_superuser_owns_a_moved_inbox() {
    let database = Database::bare();
    database.execute(&format!(
        "CREATE ROLE inbox_owner; CREATE ROLE inbox_service; CREATE SCHEMA mine AUTHORIZATION inbox_owner;
         ALTER DATABASE {} SET search_path = mine; SET search_path = mine;
         SET ROLE inbox_owner; {INBOX_SQL}; SELECT inbox_claim('billing', 'm'), inbox_grant('inbox_service', 'consumer')",
        database.name()
    ));
    let expect_no_owner = || {
        assert_eq!(owned_by(&database, "inbox_owner"), [""; 0]);
        let undumped =
            "SELECT count(*) FROM pg_init_privs i CROSS JOIN aclexplode(i.initprivs) AS a
            WHERE a.grantee IN ('inbox_owner'::regrole, 'inbox_service'::regrole)";
        assert_eq!(
            database.value::<i64>(undumped),
            0,
            "pg_dump leaves out initial privileges"
        );
        let mut session = Session::new(&database);
        session.run("SET ROLE inbox_service; SELECT inbox_claim('service', 'm'), inbox_fail('service', 'm')");
        session.run("SET ROLE inbox_owner; SELECT inbox_claim('billing', 'm2'), inbox_release('billing', 'm2')");
        assert!(!claim(&mut session, "m"));
    };
    database.execute(MOVE);
    expect_no_owner();
    database.execute(include_str!("../../sql/move/from-extension.sql"));
    database.execute(INBOX_SQL);
    expect_no_owner();
}

#[test]
fn an_inbox_with_code_of_others_does_not_move() {
    let database = Database::bare();
    database.execute(&format!(
        "CREATE ROLE inbox_intruder; CREATE SCHEMA mine AUTHORIZATION inbox_intruder;
         ALTER DATABASE {} SET search_path = mine; SET search_path = mine; SET ROLE inbox_intruder; {INBOX_SQL};
         CREATE FUNCTION intrude() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
         CREATE FUNCTION intrude(text) RETURNS boolean IMMUTABLE RETURN true;
         CREATE DOMAIN intruder AS text CHECK (intrude(VALUE));
         CREATE VIEW harmless AS SELECT * FROM sequenced_message; CREATE INDEX ON sequenced_message (last_error)",
        database.name()
    ));
    let mut session = Session::new(&database);
    let mut refused = |sql: &str, detail: &str| {
        session.run(&format!(
            "BEGIN; SET LOCAL ROLE inbox_intruder; {sql}; RESET ROLE; SAVEPOINT s"
        ));
        let error = session
            .query(
                "CREATE EXTENSION sequential_inbox VERSION 'unpackaged'",
                &[],
            )
            .expect_err(sql);
        let error = server_error(&error);
        assert_eq!(
            (error.code().code(), error.detail()),
            ("55000", Some(detail))
        );
        session.rollback();
    };
    refused(
        "CREATE TRIGGER t BEFORE INSERT ON inbox_claim_0 FOR EACH ROW EXECUTE FUNCTION intrude()",
        "trigger t on table mine.inbox_claim_0",
    );
    refused(
        "CREATE RULE r AS ON DELETE TO sequenced_message DO ALSO NOTIFY x",
        "rule r on table mine.sequenced_message",
    );
    refused(
        "CREATE POLICY p ON sequence_type USING (true)",
        "policy p on table mine.sequence_type",
    );
    refused(
        "CREATE TABLE child () INHERITS (sequence_instance)",
        "table mine.child",
    );
    refused(
        "CREATE TABLE other (id bigint CONSTRAINT c REFERENCES sequence_instance ON DELETE CASCADE)",
        "constraint c on table mine.other",
    );
    refused(
        "ALTER TABLE sequence_type ADD CONSTRAINT c CHECK (query_to_xml('SELECT 1', true, true, '') IS NOT NULL)",
        "constraint c on table mine.sequence_type",
    );
    refused(
        "ALTER TABLE sequence_type ADD CONSTRAINT c CHECK (name::intruder <> 'x')",
        "constraint c on table mine.sequence_type",
    );
    refused(
        "ALTER DOMAIN _inbox_message_state ADD CONSTRAINT c CHECK (intrude(VALUE))",
        "constraint c",
    );
    refused(
        "ALTER TABLE sequence_type ALTER on_failure SET DEFAULT intrude('')::text",
        "default value for column on_failure of table mine.sequence_type",
    );
    refused(
        "ALTER TABLE sequence_type ADD more intruder",
        "table mine.sequence_type",
    );
    refused(
        "CREATE INDEX i ON sequenced_message (intrude(last_error))",
        "index mine.i",
    );
    refused(
        "CREATE STATISTICS s ON state, attempts FROM sequenced_message",
        "statistics object mine.s",
    );
    refused(
        "GRANT TRIGGER ON sequenced_message TO PUBLIC",
        "TRIGGER on sequenced_message for PUBLIC",
    );
    refused(
        "GRANT CREATE ON SCHEMA mine TO PUBLIC",
        "CREATE on the schema for PUBLIC",
    );
    refused(
        "CREATE FUNCTION inbox_claim(text, varchar) RETURNS int RETURN 1",
        "mine.inbox_claim(text,character varying)",
    );
    refused(
        "CREATE FUNCTION _inbox_work(text) RETURNS int SECURITY DEFINER RETURN 1",
        "mine._inbox_work(text)",
    );
    session.run("CREATE EXTENSION sequential_inbox VERSION 'unpackaged'");
}
