//! Keeps strangers out of a console that has no proxy with a login, such as the other users of its machine.
//!
//! The pages are then below a random path, which only the console's own output shows. A cookie would not do, because a
//! browser sends it to every port of the host.

use axum::{Router, http::StatusCode, response::Redirect, routing::get};

const REFUSAL: &str = "The console's address changes at each start. Open the one that it has printed.\n\
    Behind a proxy with a login, start the console with --host NAME.\n";

/// Lets the script of an old page tell this refusal from that of a proxy.
const MARK: [(&str, &str); 1] = [("inbox-console-address", "changed")];

/// Returns a new random path, and a router that has the pages only below it.
pub(crate) fn hide(pages: Router) -> anyhow::Result<(String, Router)> {
    let root = format!("/{:016x}{:016x}/", getrandom::u64()?, getrandom::u64()?);
    let router = Router::new()
        .nest_service(&root, pages)
        // The pages have relative URLs, which need the last slash.
        .route(root.trim_end_matches('/'), get(Redirect::temporary(&root)))
        .fallback((StatusCode::FORBIDDEN, MARK, REFUSAL));
    Ok((root, router))
}
