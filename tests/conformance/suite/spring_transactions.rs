//! What only Spring's transactions can get wrong, here with JPA's transaction manager.

use crate::{
    driver::{Driver, Example},
    message::steps,
    run::Run,
    server::{Edition, cluster},
};

#[test]
fn no_failure_is_lost_with_jpa_or_inside_the_transaction_of_a_caller() {
    let mut run = Run::new(Example::Spring, Edition::InboxSql, cluster().port());
    let mut command = Example::Spring.command(&run.database);
    command.env("JPA", "on");
    run.driver = Driver::start(Example::Spring, command);

    let faults = "raise error sql_error deferred commit rollback abort swallow swallow_nested swallow_jpa disconnect";
    for command in ["deliver", "deliver_and_roll_back"] {
        for fault in faults.split(' ') {
            println!("{command}, {fault}");
            let messages = steps("arrival", &format!("{command}-{fault}"));
            run.plan(&messages[1], fault, 1);
            messages.iter().for_each(|it| run.insist(command, it));
            run.expect_effects(&messages[..1]);
            assert_eq!(
                run.value::<i64>("SELECT sum(attempts) FROM inbox.inbox_messages"),
                1
            );
            run.expect("arrival", &messages[1..]);
            assert_eq!((run.calls(), run.interruptions), (2, 0));
        }
    }
}
