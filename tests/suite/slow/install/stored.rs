//! What the protocol of 0.5.0 has stored is handed out after each kind of upgrade, once and in order (G13).

use inbox_test_support::{Database, inbox::Session, releases::INBOX_SQL};

use super::support::{
    EXTENSION, MOVE, Project, Release, installed, released_extensions, released_files, restored,
};

fn filled(install: &str) -> Database {
    let database = installed(install);
    let mut session = Session::new(&database);
    session.run(include_str!("stored-before.sql"));
    session.run("SELECT inbox_put('line', 'handled', 'busy', 'handled')");
    session.run("BEGIN; SELECT inbox_take('line', 'handled', 'busy', 'handled'), inbox_done()");
    database.execute("SELECT inbox_put('line', 'incoming', 'busy', 'incoming')");
    session.commit();
    session.run(
        "DO $$ BEGIN
             ASSERT (SELECT state FROM sequenced_message WHERE idempotence_id = 'incoming') = 'INCOMING';
             ASSERT EXISTS (SELECT FROM sequenced_message WHERE state = 'READY' AND next_attempt_at < '2000-01-01');
             ASSERT EXISTS (SELECT FROM sequenced_message WHERE leased_alone);
             ASSERT EXISTS (SELECT FROM sequential_inbox_idempotence WHERE message_type = 'account');
         END $$",
    );
    database
}

#[track_caller]
fn goes_on(database: &Database) {
    let project = Project::new(database);
    project.write("after.sql", include_str!("stored-after.sql"));
    project.run("psql -v ON_ERROR_STOP=1 -f after.sql");
}

fn is_0_5(release: &Release) -> bool {
    release.version == "0.5.0"
}

#[test]
fn g13_the_extension_hands_out_what_0_5_has_stored() {
    let release = released_extensions().find(is_0_5).unwrap();
    let database = filled(&release.install);
    goes_on(&restored(&database, release.version));
    database.execute(release.upgrade);
    goes_on(&restored(&database, env!("CARGO_PKG_VERSION")));
    goes_on(&database);
}

#[test]
fn g13_inbox_sql_hands_out_what_0_5_has_stored() {
    let database = filled(&released_files(INBOX_SQL).find(is_0_5).unwrap().install);
    Project::new(&database).run(
        "pg_dump -f dump.sql; psql -v ON_ERROR_STOP=1 -c 'DROP SCHEMA inbox CASCADE' -f dump.sql",
    );
    database.execute(INBOX_SQL);
    database.execute(INBOX_SQL);
    goes_on(&database);
}

#[test]
fn g13_both_moves_keep_what_0_5_has_stored() {
    let database = filled(&released_files(MOVE).find(is_0_5).unwrap().install);
    database.execute(MOVE);
    goes_on(&database);

    let database = filled(&format!("{EXTENSION} VERSION '0.5.0'"));
    database.execute(include_str!("../../../../sql/move/from-extension.sql"));
    database.execute(INBOX_SQL);
    goes_on(&database);
}
