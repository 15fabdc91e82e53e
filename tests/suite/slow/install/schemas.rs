//! Which schema gets the inbox.

use inbox_test_support::{
    inbox::{Session, sqlstate},
    releases::INBOX_SQL,
    retention::{claim, rotate},
};

use crate::editions::in_both_editions;
use crate::installing::{Project, assert_same, empty, installed, latest, lines, recipe, warnings};

#[test]
fn the_documented_command_leaves_public_empty() {
    let database = empty();
    database.execute(&format!(
        "GRANT CREATE ON DATABASE {} TO app",
        database.name()
    ));
    let project = Project::new(&database);
    project.write("client/inbox.sql", INBOX_SQL);
    let command = recipe(include_str!("../../../../docs/installation.md"), "psql");
    for is_first in [true, false] {
        assert_eq!(project.run(&format!("PGUSER=app {command}")), "");
        assert_eq!(
            database.value::<bool>("SELECT inbox.inbox_claim('billing', 'm')"),
            is_first
        );
    }
    let in_public = "SELECT pg_describe_object(classid, objid, 0) FROM pg_depend WHERE refobjid = 'public'::regnamespace";
    assert_eq!(lines(&database, in_public), [].into());
}

#[test]
fn g1_an_upgrade_that_has_missed_its_inbox_creates_no_second_one() {
    for release in latest() {
        let database = installed(&release.install);
        database.execute("CREATE SCHEMA app");
        for path in [r#""$user", public"#, "public", "public, inbox", "app"] {
            let upgrade = format!("SET search_path = {path}; {INBOX_SQL}");
            assert_eq!(
                sqlstate(database.observer().batch_execute(&upgrade)),
                "42710",
                "{path}"
            );
        }
    }
}

#[test]
fn a_second_inbox_gets_a_warning_once() {
    let database = installed(INBOX_SQL);
    let in_public = format!("SET inbox_install.schema = public; {INBOX_SQL}");
    assert_eq!(
        warnings(&database, &in_public),
        ["creating a new, empty inbox in schema public, although there is one in schema inbox"]
    );
    assert_eq!(warnings(&database, &in_public), [""; 0]);
    assert!(database.value::<bool>(
        "SELECT public.inbox_claim('billing', 'm') AND inbox.inbox_claim('billing', 'm')"
    ));
}

#[test]
fn removing_a_second_inbox_leaves_the_first_and_the_tables_of_users() {
    let database = installed(INBOX_SQL);
    database.execute(
        "SELECT inbox.inbox_put('billing', 'm', payload_text => '{}'); CREATE TABLE public.ledger (id text)",
    );
    let objects = "SELECT pg_describe_object(classid, objid, 0) FROM pg_depend
                   WHERE refobjid IN ('public'::regnamespace, 'inbox'::regnamespace)";
    let before = lines(&database, objects);

    let remove = recipe(
        include_str!("../../../../docs/installation.md"),
        "DO $remove$",
    );
    database.execute(&format!("SET inbox_install.schema = public; {INBOX_SQL}"));
    database.execute(&format!("SET search_path = public, inbox; {remove}"));

    assert_same(&lines(&database, objects), &before, "objects");
    assert!(
        !database.value::<bool>("SELECT inbox.inbox_put('billing', 'm', payload_text => '{}')")
    );
}

#[test]
fn the_file_leaves_the_settings_of_its_transaction_alone() {
    let mut session = installed("").observer();
    session
        .batch_execute("BEGIN; SET search_path = public; DO 'BEGIN END'")
        .unwrap();
    let settings = "SELECT array_agg(name || '=' || setting ORDER BY name) FROM pg_settings";
    let before: Vec<String> = session.query_one(settings, &[]).unwrap().get(0);
    session
        .batch_execute(&format!(
            "SET LOCAL inbox_install.schema = 'My Inbox'; {INBOX_SQL}"
        ))
        .unwrap();
    assert_eq!(
        session
            .query_one(settings, &[])
            .unwrap()
            .get::<_, Vec<String>>(0),
        before
    );
    session
        .batch_execute("SELECT \"My Inbox\".inbox_claim('billing', 'm')")
        .unwrap();
}

#[test]
fn g13_the_schema_can_be_renamed() {
    let page = include_str!("../../../../sql/rare-repairs.md");
    in_both_editions(|edition| {
        let database = installed(edition.installation());
        database.execute("SELECT inbox_claim('billing', 'before')");
        database.execute(recipe(page, "ALTER SCHEMA"));
        let session = &mut Session::new(&database);
        session.run("SET search_path = messages");
        assert!(!claim(session, "before") && claim(session, "after"));
        session.run(
            r#"SELECT inbox_declare_sequence('s', '1 day', '[{"type": "a"}]');
               SELECT inbox_receive('a', '1', '1'), inbox_fail('billing', 'failed'), inbox_next(consumers => '{s, billing}')"#,
        );
        rotate(session);
        database.execute(
            "SELECT messages.inbox_grant('operator', 'operator'); SET ROLE operator;
             SELECT messages.inbox_claim('billing', 'm'), messages.inbox_housekeeping()",
        );
        // The library uses the same settings as the functions, whatever the schema is called.
        for wrong in [
            r"(?<!(setting|config)\()'inbox[.']",
            r"(setting|config)\('messages\.",
        ] {
            let stale = format!(
                "SELECT proname::text FROM pg_proc WHERE pronamespace = 'messages'::regnamespace AND pg_get_functiondef(oid) ~ $${wrong}$$"
            );
            assert_eq!(lines(&database, &stale), [].into());
        }
        Project::new(&database).run("pg_dump --file=dump.sql");
    });
}

#[test]
fn the_documented_command_fails_if_the_installation_does() {
    let database = installed("CREATE VIEW inbox_consumers AS SELECT");
    let project = Project::new(&database);
    project.write("client/inbox.sql", INBOX_SQL);
    let command = recipe(include_str!("../../../../docs/installation.md"), "psql");
    project.run(&format!("if {command} then exit 1; fi"));
}
