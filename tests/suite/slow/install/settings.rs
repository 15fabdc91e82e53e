//! How a value gets into `inbox_setting`.

use inbox_test_support::{
    Database,
    inbox::{Session, sqlstate},
    releases::{INBOX_SQL, sampled},
};

use crate::editions::in_both_editions;
use crate::installing::{
    EXTENSION, KEPT, MOVE, Project, Release, UPDATE, empty, installed, latest, released_extensions,
    released_files, restored, select_schema, warnings,
};

fn retention(database: &Database) -> String {
    database.value("SELECT extract(epoch FROM value::interval)::int / 86400 || ' days' FROM inbox_setting WHERE name = 'claim_retention'")
}

fn dead_letter_retention(database: &Database) -> String {
    database.value("SELECT value FROM inbox_setting WHERE name = 'dead_letter_retention'")
}

/// Returns the `inbox.sql` of the releases that deleted dead letters by default, and accepted a retention without a unit.
fn files_before_0_18(upgrade: &'static str) -> impl Iterator<Item = Release> {
    released_files(upgrade).take_while(|it| it.version != "0.18.0")
}

#[test]
fn g13_an_upgrade_ends_the_old_default_for_dead_letters_and_keeps_a_choice() {
    let set = |value| {
        format!("UPDATE inbox_setting SET value = '{value}' WHERE name = 'dead_letter_retention'")
    };
    for release in sampled(files_before_0_18(INBOX_SQL))
        .into_iter()
        .chain(files_before_0_18(MOVE).last())
    {
        let database = installed(&release.install);
        assert_eq!(
            warnings(&database, release.upgrade),
            [KEPT],
            "{}",
            release.version
        );
        assert_eq!(dead_letter_retention(&database), "forever");

        let database = installed(&format!("{}; {}", release.install, set("90 days")));
        assert_eq!(warnings(&database, release.upgrade), [""; 0]);
        assert_eq!(dead_letter_retention(&database), "90 days");
    }
    for release in sampled(released_extensions()) {
        let copy = restored(&installed(&release.install), release.version);
        assert_eq!(
            dead_letter_retention(&copy),
            "forever",
            "{}",
            release.version
        );
    }
    // Since 0.18.0, 30 days are a choice like any other.
    for release in latest() {
        let database = installed(&format!("{}; {}", release.install, set("30 days")));
        assert_eq!(warnings(&database, release.upgrade), [""; 0]);
        assert_eq!(dead_letter_retention(&database), "30 days");
    }
    let database = installed(&format!("{INBOX_SQL}; {}", set("30 days")));
    database.execute(INBOX_SQL);
    database.execute(MOVE);
    let copy = restored(&database, env!("CARGO_PKG_VERSION"));
    assert_eq!(dead_letter_retention(&copy), "30 days");
}

#[test]
fn g13_a_stored_retention_without_a_unit_upgrades_and_restores() {
    for upgrade in [INBOX_SQL, MOVE] {
        let release = files_before_0_18(upgrade).last().unwrap();
        let database = installed(&release.install);
        database
            .execute("UPDATE inbox_setting SET value = '30' WHERE name = 'dead_letter_retention'");
        database.execute(release.upgrade);
        let copy = empty();
        Project::new(&database).run(&format!(
            "pg_dump -f dump.sql; psql -v ON_ERROR_STOP=1 -f dump.sql {}",
            copy.name()
        ));
        select_schema(&copy);
        for inbox in [database, copy] {
            assert_eq!(dead_letter_retention(&inbox), "30");
            let change =
                "UPDATE inbox_setting SET value = '31' WHERE name = 'dead_letter_retention'";
            assert_eq!(sqlstate(Session::new(&inbox).query(change, &[])), "23514");
        }
    }
}

/// The rows of a dump replace those of the installation. Without any rows, the defaults apply.
#[test]
fn g8_g13_each_kind_of_dump_restores_the_settings() {
    let (psql, pg_restore) = ("psql -v ON_ERROR_STOP=1 -f", "pg_restore --exit-on-error");
    in_both_editions(|edition| {
        let database = installed(edition.installation());
        database.execute("UPDATE inbox_setting SET value = '90 days' WHERE name = 'claim_retention'; SELECT inbox_housekeeping()");
        for (options, restore, expected) in [
            ("", psql, "90 days"),
            ("--inserts --on-conflict-do-nothing", psql, "90 days"),
            ("-Fc", pg_restore, "90 days"),
            ("-Fc --data-only", pg_restore, "90 days"),
            ("-Fc --schema-only", pg_restore, "14 days"),
        ] {
            let copy = match options.ends_with("--data-only") {
                true => installed(edition.installation()),
                false => empty(),
            };
            select_schema(&copy);
            let script = format!(
                "pg_dump {options} -f dump; {restore} dump -d {}",
                copy.name()
            );
            Project::new(&database).run(&script);
            let retention: String = copy.value("SELECT _inbox_read_setting('claim_retention')");
            assert_eq!(retention, expected, "{options}");
            copy.execute("SELECT inbox_housekeeping()");
        }
    });
}

#[test]
fn g9_a_parameter_of_the_upgrading_connection_does_not_last() {
    let set = "psql -v ON_ERROR_STOP=1 -c \"SET sequential_inbox.claim_retention = '1d'\"";
    let of_database =
        "psql -c \"ALTER DATABASE $PGDATABASE SET sequential_inbox.claim_retention = '90d'\"";
    for (psql, expected) in [
        (set, "14 days"),
        (
            "PGOPTIONS='-c sequential_inbox.claim_retention=1d' psql",
            "14 days",
        ),
        (&format!("{of_database}; psql"), "90 days"),
        (&format!("{of_database}; {set}"), "90 days"),
    ] {
        let database = installed(&format!("{EXTENSION} VERSION '0.3.0'"));
        Project::new(&database).run(&format!("{psql} -c '{UPDATE}'"));
        assert_eq!(retention(&database), expected, "{psql}");
    }
}
