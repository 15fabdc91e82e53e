//! Keeps strangers out of a console that has no proxy with a login, such as the other users of its machine.
//!
//! The pages are then below a random path, which only the console's own output shows. A cookie would not do, because a
//! browser sends it to every port of the host.

use axum::{Router, http::StatusCode};

const REFUSAL: &str = "Open the address that the console has printed at its start. It is different each time.\n\
    Behind a proxy with a login, start the console with --host NAME.\n";

/// Returns a new random path, and a router that has the pages only below it.
pub(crate) fn hide(pages: Router) -> anyhow::Result<(String, Router)> {
    let root = format!("/{:016x}{:016x}/", getrandom::u64()?, getrandom::u64()?);
    let router = Router::new()
        .nest_service(&root, pages)
        .fallback((StatusCode::FORBIDDEN, REFUSAL));
    Ok((root, router))
}
