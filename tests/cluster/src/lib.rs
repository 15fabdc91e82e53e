//! Starts real PostgreSQL servers in temporary folders. They are removed when the process ends, in
//! whatever way.
//!
//! A [`Cluster`] can be stopped, killed and started again with the same data and port.
//! [`Cluster::standby`] adds a standby, and [`PgBouncer`] a connection pool.
//!
//! ```no_run
//! use throwaway_cluster::Cluster;
//!
//! let cluster = Cluster::builder().fsync(false).start()?;
//! cluster.createdb("shop")?;
//! assert_eq!(cluster.sql("shop", "SELECT 1")?, "1");
//! # Ok::<(), anyhow::Error>(())
//! ```
//!
//! The environment variable `PG_CONFIG` names the installation. The default is the private one of
//! `make setup`, then the `pg_config` in the `PATH`, and then Debian's. PostgreSQL refuses to run as
//! root, so root starts it as the user `postgres`.
//!
//! Local connections need no password. Use this for tests only.

mod cluster;
mod guard;
mod pgbouncer;
mod server_user;

pub use cluster::{Builder, Cluster};
pub use pgbouncer::PgBouncer;
