//! A web page for operators of sequential_inbox. It shows what is stuck and why, and retries it.
//!
//! `docs/operating.md` describes it for users. `queries.rs` has the SQL, `actions.rs` what the
//! buttons do, and the other modules what the browser gets.

#![forbid(unsafe_code)]

mod actions;
mod buttons;
mod causes;
mod connection;
mod database;
mod layout;
mod links;
mod log;
mod messages;
mod options;
mod overview;
mod pages;
mod pause;
mod picture;
mod queries;
mod rates;
mod table;

use std::{net::IpAddr, sync::Arc, time::Duration};

use anyhow::Context;
use axum::{
    Router,
    extract::{DefaultBodyLimit, Request, State},
    http::{HeaderMap, HeaderValue, Method, StatusCode, header, uri::Authority},
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse, Response},
    routing::{MethodRouter, get},
    serve::Listener,
};
use clap::Parser;
use hyper::server::conn::http1;
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use tokio::{net::TcpListener, time::timeout};

use crate::{database::Database, layout::Instead, options::Options};

/// What a page may load: its own style sheet and script, and nothing else.
const SECURITY_POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; \
    connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// The largest form. It has room for all messages that a page can select.
const FORM: usize = 64 * 1024;

/// How long a browser may take to send the head of a request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a request may take. This is longer than any query and action.
const TIMEOUT: Duration = Duration::from_secs(90);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    let database = Arc::new(Database::new(&options)?);
    let listener = TcpListener::bind(&options.listen).await;
    let mut listener = listener.with_context(|| format!("cannot listen on {}", options.listen))?;
    println!("http://{}", listener.local_addr()?);
    let router = Router::new()
        .route("/", get(overview::overview).post(overview::overview))
        .route("/contexts", get(pages::search))
        .route("/contexts/{id}", get(pages::context).post(pages::context))
        .route("/messages", get(messages::list).post(messages::list))
        .route(
            "/messages/{id}",
            get(messages::message).post(messages::message),
        )
        .route("/messages/{id}/error", get(messages::error))
        .route(
            "/dead-letters",
            get(messages::dead_letters).post(messages::act_on_dead_letters),
        )
        .route(
            "/console.css",
            file("text/css", include_str!("console.css")),
        )
        .route(
            "/console.js",
            file("text/javascript", include_str!("console.js")),
        )
        .layer(DefaultBodyLimit::max(FORM))
        .layer(from_fn_with_state(Arc::new(options.host), protect))
        .with_state(database);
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

fn file(content_type: &'static str, content: &'static str) -> MethodRouter<Arc<Database>> {
    get(async move || ([(header::CONTENT_TYPE, content_type)], content))
}

/// Refuses requests that another web site has made the browser send.
async fn protect(
    State(host): State<Arc<Option<String>>>,
    request: Request,
    next: Next,
) -> Response {
    let mut response = if !is_own_host(request.headers(), host.as_deref()) {
        let hint = "This host name is unknown. Start the console with --host NAME.";
        Instead::error(StatusCode::FORBIDDEN, hint).into_response()
    } else if request.method() == Method::POST && !is_same_origin(request.headers()) {
        let reason = "Cross-site request refused. Nothing was changed.";
        Instead::error(StatusCode::FORBIDDEN, reason).into_response()
    } else {
        let response = timeout(TIMEOUT, next.run(request)).await;
        response.unwrap_or_else(|_| {
            Instead::error(StatusCode::REQUEST_TIMEOUT, "The request timed out.").into_response()
        })
    };
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, SECURITY_POLICY),
        (header::CACHE_CONTROL, "no-store"),
        (header::REFERRER_POLICY, "same-origin"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ] {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}

fn text(headers: &HeaderMap, name: impl header::AsHeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// Another web site can point its own name at this address (DNS rebinding). Then the browser takes
/// the console for a part of that site. An IP address cannot be used for that.
fn is_own_host(headers: &HeaderMap, own: Option<&str>) -> bool {
    let host = text(headers, header::HOST).and_then(|it| it.parse::<Authority>().ok());
    host.is_some_and(|it| {
        let name = it.host().trim_matches(['[', ']']);
        name == "localhost" || own == Some(name) || name.parse::<IpAddr>().is_ok()
    })
}

/// Browsers send the origin with each form.
fn is_same_origin(headers: &HeaderMap) -> bool {
    let origin = text(headers, header::ORIGIN).and_then(|it| it.split_once("://"));
    origin.is_some_and(|(_, host)| Some(host) == text(headers, header::HOST))
        && text(headers, "sec-fetch-site").is_none_or(|site| site == "same-origin")
}
