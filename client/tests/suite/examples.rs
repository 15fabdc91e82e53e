//! The example, run as it is.

use inbox_test_support::wait_for;
use sequential_inbox_client::Inbox as Schema;
use tokio::task::block_in_place;
use tokio_util::sync::CancellationToken;

use crate::setting::Inbox;

#[allow(dead_code, reason = "the example's main function")]
#[path = "../../examples/poll.rs"]
mod poll;

#[tokio::test(flavor = "multi_thread")]
async fn a_polled_queue_is_emptied() {
    let inbox = Inbox::new();
    inbox.execute("CREATE TABLE invoice (order_id text UNIQUE)");
    let schema = Schema::new(inbox.pool(6)).schema("public");
    let stop = CancellationToken::new();
    let stopped = stop.clone();
    let consuming = tokio::spawn(async move {
        let ids = (0..30).map(|number| format!("evt-{}", number % 20));
        poll::consume(&mut poll::Queue::new(ids), &schema, &stopped).await
    });
    let count = || inbox.value::<i64>("SELECT count(*) FROM invoice");
    block_in_place(|| wait_for("20 invoices", || (count() == 20).then_some(())));
    stop.cancel();
    consuming.await.unwrap().unwrap();
}
