//! The example, run as it is.

use crate::setting::Inbox;

#[allow(dead_code, reason = "the example's main function")]
#[path = "../../examples/poll.rs"]
mod poll;

#[tokio::test(flavor = "multi_thread")]
async fn a_polled_queue_is_emptied() {
    let database = Inbox::empty();
    for _ in 0..2 {
        poll::run(database.database().dsn()).await.unwrap();
        assert_eq!(database.count("invoice"), 20);
    }
}
