//! A web page for operators of sequential_inbox. It shows what is stuck and why, and retries it.
//!
//! `docs/console.md` describes it for users.
//! `queries/` has the SQL, which `queries.rs` runs and `rows.rs` reads. `submit.rs` does what a
//! button asks for, and most other modules have what the browser gets.

#![forbid(unsafe_code)]

mod actions;
mod answer;
mod buttons;
mod causes;
mod close;
mod condition;
mod connection;
mod database;
mod filter;
mod gaps;
mod health;
mod layout;
mod left_out;
mod links;
mod log;
mod message_page;
mod messages;
mod options;
mod outcome;
mod overview;
mod pages;
mod pause;
mod picture;
mod protection;
mod queries;
mod question;
mod rates;
mod relative;
mod rows;
mod secret;
mod selection;
mod skip;
mod submit;
mod successors;
mod table;
mod trials;

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use axum::{
    Extension, Router,
    extract::DefaultBodyLimit,
    http::header,
    middleware::{from_fn, from_fn_with_state},
    routing::{MethodRouter, get},
    serve::Listener,
};
use clap::Parser;
use hyper::server::conn::http1;
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use tokio::net::TcpListener;

use crate::{
    database::Database, options::Options, protection::protect, relative::relative_urls,
    trials::Trials,
};

/// The largest form. It has room for all messages that a question can have.
const FORM: usize = 1024 * 1024;

/// How long a browser may take to send the head of a request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let database = Arc::new(Database::new(&options)?);
    let listener = TcpListener::bind(&options.listen).await;
    let mut listener = listener.with_context(|| format!("cannot listen on {}", options.listen))?;
    let (root, router) = match options.has_proxy() {
        true => ("/".to_owned(), pages(options, database.clone())),
        false => secret::hide(pages(options, database.clone()))?,
    };
    // A probe has neither a login nor the secret.
    let router = router.route("/healthz", get(health::health).with_state(database));
    println!("http://{}{root}", listener.local_addr()?);
    let mut server = http1::Builder::new();
    server
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT);
    loop {
        let stream = TokioIo::new(Listener::accept(&mut listener).await.0);
        let service = TowerToHyperService::new(router.clone());
        tokio::spawn(server.serve_connection(stream, service));
    }
}

fn pages(options: Options, database: Arc<Database>) -> Router {
    Router::new()
        .route("/", get(overview::overview).post(overview::overview))
        .route("/contexts", get(pages::search).post(pages::search))
        .route("/contexts/{id}", get(pages::context).post(pages::context))
        .route("/messages", get(messages::list).post(messages::list))
        .route(
            "/messages/{id}",
            get(message_page::message).post(message_page::message),
        )
        .route("/messages/{id}/error", get(message_page::error))
        .route(
            "/console.css",
            file("text/css", include_str!("console.css")),
        )
        .route(
            "/console.js",
            file("text/javascript", include_str!("console.js")),
        )
        .layer(Extension(Trials::default()))
        .layer(DefaultBodyLimit::max(FORM))
        .layer(from_fn_with_state((Arc::new(options), database), protect))
        .layer(from_fn(relative_urls))
}

fn file(content_type: &'static str, content: &'static str) -> MethodRouter {
    get(async move || ([(header::CONTENT_TYPE, content_type)], content))
}
