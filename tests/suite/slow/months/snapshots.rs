//! The gauge of the oldest snapshot, and the query of the manual that finds its holder.

use inbox_test_support::{Database, wait_for};
use throwaway_cluster::Cluster;

use super::{manual, recipes};
use crate::editions::EDITIONS;
use crate::session::Session;

/// Lets 100 transactions pass, and waits until the monitor of each edition sees exactly these old holders.
#[track_caller]
fn expect_holders(monitors: &mut [Session], holders: &[&str]) {
    monitors[0].run(&"BEGIN; SELECT pg_current_xact_id(); COMMIT;".repeat(100));
    let old = "SELECT labels ->> 'holder' FROM inbox_metrics()
        WHERE name = 'sequential_inbox_snapshot_age_transactions' AND value >= 100";
    let page = manual("repairs.md");
    let find = recipes(&page, "## Find an old snapshot").next().unwrap();
    for monitor in monitors {
        wait_for(&format!("the holders {holders:?}"), || {
            (monitor.rows(old) == holders).then_some(())
        });
        let oldest = monitor.rows(find).swap_remove(0);
        assert!(holders.iter().all(|it| oldest.starts_with(it)), "{oldest}");
    }
}

#[test]
fn a_monitor_sees_each_holder_of_an_old_snapshot() {
    let primary = Cluster::builder()
        .fsync(false)
        .setting("autovacuum", "off")
        .setting("max_prepared_transactions", "1")
        .setting("hot_standby_feedback", "on")
        .setting("wal_receiver_status_interval", "1s")
        .start()
        .unwrap();
    primary.sql("postgres", "CREATE ROLE exporter").unwrap();
    let monitors = &mut EDITIONS.map(|edition| {
        let mut session = Session::new(&Database::bare_on(&primary));
        session.run(edition.installation());
        session.run("SELECT inbox_grant('exporter', 'monitor'); SET ROLE exporter");
        session.expect(
            "SELECT count(*) FROM inbox_metrics() WHERE name ~ 'snapshot'",
            "4",
        );
        session
    });
    let report = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT";
    let elsewhere = &mut Session::new(&Database::bare_on(&primary));

    let reports = monitors.each_ref().map(|monitor| {
        let mut session = monitor.another();
        session.run(report);
        session
    });
    expect_holders(monitors, &["session"]);
    drop(reports);

    // In another database, only a transaction that has written counts.
    elsewhere.run(report);
    expect_holders(monitors, &[]);
    elsewhere.run("SELECT pg_current_xact_id()");
    expect_holders(monitors, &["session"]);
    elsewhere.run("PREPARE TRANSACTION 'forgotten'");
    expect_holders(monitors, &["prepared"]);
    elsewhere.run("ROLLBACK PREPARED 'forgotten'");

    let standby = primary.standby().unwrap();
    let mut await_feedback = |from: &str| {
        let query = format!("SELECT count(*) FROM {from} IS NOT NULL");
        wait_for(from, || (elsewhere.number(&query) == 1).then_some(()));
    };
    let mut on_standby = Session::new(&Database::named(&standby, "postgres"));
    on_standby.run(report);
    await_feedback("pg_stat_replication WHERE backend_xmin");
    expect_holders(monitors, &["standby"]);

    // A slot keeps the snapshot even when its standby is gone.
    let slot = "SELECT pg_create_physical_replication_slot('slot')";
    primary.sql("postgres", slot).unwrap();
    for statement in [
        "ALTER SYSTEM SET primary_slot_name = 'slot'",
        "SELECT pg_reload_conf()",
    ] {
        standby.sql("postgres", statement).unwrap();
    }
    await_feedback("pg_replication_slots WHERE xmin");
    standby.stop_fast().unwrap();
    expect_holders(monitors, &["slot"]);
}
