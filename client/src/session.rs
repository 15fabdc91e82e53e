//! Where a take has run.

use serde::Deserialize;

/// Returns a [`Session`] as JSON. The row type of one of its tables tells inboxes in one database
/// apart, whether the `search_path` or the consumer has named the schema.
pub(crate) const SESSION: &str = "pg_catalog.convert_to(pg_catalog.json_build_array(
    pg_catalog.concat_ws(' ', pg_catalog.inet_server_addr(), pg_catalog.current_setting('port'),
        pg_catalog.current_database(), pg_catalog.pg_typeof(NULL::@.sequence_type)::oid),
    pg_catalog.pg_backend_pid(), pg_catalog.pg_current_xact_id_if_assigned()::text)::text, 'UTF8')";

/// The server's side of a transaction.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Session {
    /// The server, the database and the schema. One consumer may get connections to several inboxes,
    /// in which the same id means different messages (W21).
    pub(crate) inbox: String,
    pub(crate) pid: i32,
    /// The id of the transaction, if it has written.
    pub(crate) transaction: Option<String>,
}
