//! A server that accepts connections, and never answers them.

use std::time::Duration;

use deadpool_postgres::{Manager, Pool};
use tokio::{net::TcpListener, time::timeout};
use tokio_postgres::{Config, NoTls};

use crate::consumer::{inbox, run_payload};

#[tokio::test]
async fn a_login_of_deadpool_ends_without_a_create_timeout() {
    let mute = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut config = Config::new();
    config
        .host("127.0.0.1")
        .port(mute.local_addr().unwrap().port())
        .user("service");
    let pool = Pool::builder(Manager::new(config, NoTls)).build().unwrap();
    let consumer = inbox(pool).consumer("notes", run_payload, ());
    let result = timeout(Duration::from_mins(2), consumer.poll(1)).await;
    let error = result.expect("the login still hangs").unwrap_err();
    assert_eq!(error.to_string(), "the database has not answered in time");
}
