//! The upgrade from each released version (G13), also if the search_path has hostile objects (G14). The moves between
//! `client/inbox.sql` and the extension.

use std::collections::BTreeSet;

use inbox_test_support::{
    Database,
    filled::{CONSUMER_ROLE, contents, fill, goes_on},
    from_each_release,
    inbox::{Session, server_error},
    releases::{INBOX_SQL, RELEASED_INBOX_SQL, Releases, grant, tested_extensions},
    retention::{claim, try_claim},
};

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

from_each_release!(
    g13_an_upgraded_extension_equals_a_new_one,
    g13_g14_an_upgrade_keeps_every_message,
    g13_views_of_users_survive_an_upgrade,
    g13_a_released_inbox_sql_keeps_every_message
);

fn g13_an_upgraded_extension_equals_a_new_one(releases: Releases) {
    let version = env!("CARGO_PKG_VERSION");
    let new = catalog(&mut Session::new(&with_version(version)));
    assert!(new.contains(&format!("version {version} {version} {version}")));
    for released in releases.of(tested_extensions()) {
        let database = with_version(released);
        database.execute("ALTER EXTENSION sequential_inbox UPDATE");
        let upgraded = catalog(&mut Session::new(&database));
        let differences: Vec<_> = upgraded.symmetric_difference(&new).collect();
        assert!(differences.is_empty(), "{released}: {differences:#?}");
    }
}

fn g13_g14_an_upgrade_keeps_every_message(releases: Releases) {
    for released in releases.of(tested_extensions()) {
        let database = with_version(released);
        match released {
            "0.1.0" | "0.2.0" => database.execute(include_str!("upgrade/filled.sql")),
            _ => fill(&mut Session::new(&database)),
        }
        database.execute(&grant(released, CONSUMER_ROLE, "consumer"));
        database.execute(&grant(released, "pg_monitor", "monitor"));
        database.execute(
            "CREATE FUNCTION trap(text, text) RETURNS boolean LANGUAGE plpgsql AS 'BEGIN RAISE ''trapped''; END';
             CREATE OPERATOR = (LEFTARG = text, RIGHTARG = text, FUNCTION = trap);
             SET search_path = \"in box\", pg_catalog;
             ALTER EXTENSION sequential_inbox UPDATE",
        );
        let mut session = Session::new(&database);
        goes_on(&mut session);
        let readable = "SELECT string_agg(attname, ' ' ORDER BY attnum) FROM pg_attribute
            WHERE attrelid = 'sequenced_message'::regclass AND attname IN ('state', 'payload')
              AND has_column_privilege('pg_monitor', attrelid, attnum, 'SELECT')";
        assert_eq!(session.value::<String>(readable, &[]), "state");
        let undumped =
            "SELECT count(*) FROM pg_init_privs i CROSS JOIN aclexplode(i.initprivs) AS a
            WHERE a.grantee = 'inbox_consumer'::regrole";
        assert_eq!(
            session.value::<i64>(undumped, &[]),
            0,
            "pg_dump leaves out initial privileges"
        );
        database.execute(&format!("DROP OWNED BY {CONSUMER_ROLE}"));
    }
}

/// Postgres refuses to drop what a view reads.
fn g13_views_of_users_survive_an_upgrade(releases: Releases) {
    for released in releases.of(tested_extensions()) {
        let database = with_version(released);
        let mut views = vec![("settings", "inbox_settings")];
        if released != "0.1.0" {
            views.push(("metrics", "inbox_metrics()"));
        }
        for (name, source) in &views {
            database.execute(&format!("CREATE VIEW {name} AS SELECT * FROM {source}"));
        }
        database.execute("ALTER EXTENSION sequential_inbox UPDATE");
        for (name, _) in &views {
            assert!(database.value::<i64>(&format!("SELECT count(*) FROM {name}")) > 0);
        }
    }
}

/// The deprecated objects of 0.2.0.
#[test]
fn g13_old_queries_work() {
    let database = with_version(env!("CARGO_PKG_VERSION"));
    database.execute("SELECT inbox_fail('billing', 'm', payload => 'stored')");
    let payload = "SELECT convert_from(b.payload, 'UTF8') FROM buffered_message b
        JOIN sequenced_message m ON m.id = b.message_id WHERE m.idempotence_id = 'm'";
    assert_eq!(database.value::<String>(payload), "stored");
    let retention = "SELECT claim_retention::text FROM inbox_status()";
    assert_eq!(database.value::<String>(retention), "14 days");
}

/// Services get an error between the installation of the new library and the upgrade, and go on afterwards.
#[test]
fn g13_an_old_extension_asks_for_the_upgrade() {
    let database = with_version("0.1.0");
    let mut service = Session::new(&database);
    let error = try_claim(&mut service, "m").unwrap_err();
    let error = server_error(&error);
    assert_eq!(error.code().code(), "55000");
    assert!(
        error
            .hint()
            .is_some_and(|hint| hint.contains("ALTER EXTENSION sequential_inbox UPDATE"))
    );
    database.execute("ALTER EXTENSION sequential_inbox UPDATE");
    assert!(claim(&mut service, "m"));
}

/// Nor does it matter whether backslashes are escapes.
#[test]
fn inbox_sql_needs_no_superuser() {
    let database = Database::bare();
    database.execute(&format!(
        "CREATE ROLE inbox_installer; CREATE SCHEMA mine AUTHORIZATION inbox_installer;
         SET ROLE inbox_installer; SET search_path = mine; SET standard_conforming_strings = off; {INBOX_SQL}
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

fn g13_a_released_inbox_sql_keeps_every_message(releases: Releases) {
    for released in releases.of(&RELEASED_INBOX_SQL) {
        let mut session = Session::new(&Database::bare());
        session.run(released);
        fill(&mut session);
        session.run(INBOX_SQL);
        goes_on(&mut session);
    }
}

#[test]
fn g13_an_inbox_moves_to_the_extension_and_back() {
    let database = Database::bare();
    let in_schema = |sql: &str| {
        let mut client = database.observer();
        client
            .batch_execute("SET search_path = \"in box\"")
            .unwrap();
        client.batch_execute(sql)
    };
    database.execute(&format!(
        "CREATE SCHEMA \"in box\"; ALTER DATABASE {} SET search_path = \"in box\"",
        database.name()
    ));
    // These do not belong to the inbox.
    in_schema("CREATE TABLE inbox_letters (); CREATE FUNCTION inbox_count() RETURNS int RETURN 1;")
        .unwrap();
    in_schema(INBOX_SQL).unwrap();
    in_schema(
        "SELECT inbox_claim('billing', 'm');
         SELECT inbox_declare_sequence('s', '1 day', '[{\"type\": \"a\"},
             {\"type\": \"b\", \"releaseCondition\": {\"predecessor\": \"a\"}}]');
         SELECT inbox_receive('b', '1', 'context', 'payload')",
    )
    .unwrap();
    in_schema(INBOX_SQL).unwrap();

    in_schema("CREATE EXTENSION sequential_inbox VERSION 'unpackaged'; ALTER EXTENSION sequential_inbox UPDATE").unwrap();
    let new = catalog(&mut Session::new(&with_version(env!("CARGO_PKG_VERSION"))));
    let moved = catalog(&mut Session::new(&database));
    let differences: Vec<_> = moved.symmetric_difference(&new).collect();
    assert!(differences.is_empty(), "{differences:#?}");
    let is_public =
        "SELECT has_function_privilege('public', '\"in box\".inbox_count()', 'EXECUTE')";
    assert!(database.value::<bool>(is_public));
    let error = in_schema(INBOX_SQL).unwrap_err();
    assert_eq!(server_error(&error).code().code(), "42710");

    in_schema("SELECT inbox_receive('a', '1', 'context')").unwrap();
    in_schema(include_str!("../../sql/move/from-extension.sql")).unwrap();
    in_schema(INBOX_SQL).unwrap();
    let mut session = Session::new(&database);
    assert!(!claim(&mut session, "m"));
    let next = "SELECT convert_from(payload, 'UTF8') FROM inbox_next()";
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
    database.execute("CREATE EXTENSION sequential_inbox VERSION 'unpackaged'; ALTER EXTENSION sequential_inbox UPDATE");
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
