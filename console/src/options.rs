//! The command line.

use axum::http::HeaderName;
use clap::Parser;

/// Serves a web page that shows what is stuck in the inbox, and why.
#[derive(Parser)]
#[command(version)]
pub(crate) struct Options {
    /// The connection URL, such as postgres://user@host/database. Add ?sslmode=require to encrypt the
    /// connection
    #[arg(env = "DATABASE_URL", hide_env_values = true)]
    pub(crate) database: String,

    /// The schema of the inbox. By default, the search_path decides
    #[arg(long)]
    pub(crate) schema: Option<String>,

    /// Disable all actions, whatever privileges the role has
    #[arg(long)]
    pub(crate) read_only: bool,

    /// Show the payloads and headers of messages, and whole errors instead of their headlines
    #[arg(long)]
    pub(crate) show_payloads: bool,

    /// The address to listen on
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:8420")]
    pub(crate) listen: String,

    /// The host name of a proxy with a login. The console then has no secret in its address
    #[arg(long, value_name = "NAME")]
    pub(crate) host: Option<String>,

    /// The header in which a proxy with a login names the user, for the log of actions. Requests without
    /// it are refused, and the console has no secret in its address
    #[arg(long, value_name = "NAME")]
    pub(crate) user_header: Option<HeaderName>,
}

impl Options {
    /// Whether a proxy decides who may use the console.
    pub(crate) fn has_proxy(&self) -> bool {
        self.host.is_some() || self.user_header.is_some()
    }
}
