//! The pools that a consumer accepts.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tracing::warn;

use super::connection::{Connected, Keeper, Pooled};
use crate::inbox::{
    deadline::{DEADLINE, within},
    driver::{Driver, Nesting},
    error::{Error, InTransaction},
};

#[cfg(feature = "deadpool")]
mod announced_pid;
#[cfg(any(feature = "deadpool", feature = "bb8"))]
mod pipelined;
#[cfg(feature = "deadpool")]
mod prepared;

/// An `sqlx::PgPool`, a `deadpool_postgres::Pool`, or a `bb8::Pool` of tokio-postgres.
///
/// Build a bb8 pool with `test_on_check_out(false)`. If a connection no longer answers, as after a failover, bb8's own
/// test keeps it in the pool, whereas the consumer replaces it.
///
/// The inbox does not accept a single connection: if a handler loses its connection, the failure has to be recorded on
/// another one. Nor does it accept a transaction, because an outcome promises that there was a commit:
///
/// ```compile_fail,E0277
/// fn refused(transaction: sqlx::PgTransaction<'static>) {
///     sequential_inbox_client::Inbox::new(transaction);
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a pool that the inbox knows",
    note = "pass the pool itself, and enable its feature of `sequential-inbox`: `sqlx`, `deadpool` (for 0.15) or `bb8`"
)]
pub trait Pool: Clone + Send + Sync + 'static {
    /// The connections' type.
    type Driver: Driver;

    #[doc(hidden)]
    fn connect(&self) -> BoxFuture<'_, Connected<'static, Self::Driver>>;

    #[doc(hidden)]
    fn has_idle(&self) -> bool;

    /// The most connections that the pool opens.
    #[doc(hidden)]
    fn capacity(&self) -> usize;
}

/// Takes a connection from the pool. The pool may test an idle connection first, and that test could hang on a
/// half-open socket, so it gets a deadline. If the pool has no idle connection, only its own timeout applies.
///
/// If a connection is inside a transaction that somebody has forgotten to end, our transaction would only be a
/// savepoint in it, and commit nothing. Such a connection is closed, and another one is taken (W1).
pub(crate) fn connect<P: Pool>(
    pool: &P,
    nesting: Nesting,
) -> BoxFuture<'_, Connected<'_, P::Driver>> {
    Box::pin(async move {
        for _ in 0..=pool.capacity() {
            let limit = if pool.has_idle() {
                DEADLINE
            } else {
                Duration::MAX
            };
            let connection = within(limit, pool.connect()).await?;
            if nesting == Nesting::Savepoint {
                return Ok(Box::new(OfTest(connection)) as _);
            }
            if !connection.is_in_transaction() {
                return Ok(connection as _);
            }
            warn!(
                "a connection of the pool is inside a transaction, and is closed; a test needs `test_pool`"
            );
            connection.close();
        }
        Err(Error::database(InTransaction(None)))
    })
}

/// A connection of a `test_pool`. It reports no open transaction, because the test's transaction is expected, and must
/// not make the client close the connection.
struct OfTest<D>(Box<dyn Pooled<D>>);

impl<D: Driver> Pooled<D> for OfTest<D> {
    fn driver(&mut self) -> &mut D {
        self.0.driver()
    }

    fn close(self: Box<Self>) {
        self.0.close();
    }

    fn is_in_transaction(&self) -> bool {
        false
    }

    /// Skips the usual probe, which would find the test's transaction and close the connection.
    fn release_unchecked(self: Box<Self>) {}

    fn keep(self: Box<Self>) -> Result<Box<dyn Keeper<D>>, Box<dyn Pooled<D>>> {
        Err(self)
    }
}

#[cfg(feature = "sqlx")]
mod for_sqlx {
    use sqlx::{Connection, PgConnection, PgPool, Postgres, pool::PoolConnection};

    use super::{BoxFuture, Connected, Duration, Keeper, Pool};
    use crate::{
        inbox::error::Error,
        processing::connection::{Pooled, release_after_probe},
    };

    impl Pool for PgPool {
        type Driver = PgConnection;

        fn connect(&self) -> BoxFuture<'_, Connected<'static, PgConnection>> {
            Box::pin(async { Ok(Box::new(self.acquire().await.map_err(Error::database)?) as _) })
        }

        fn has_idle(&self) -> bool {
            self.num_idle() > 0
        }

        fn capacity(&self) -> usize {
            self.options().get_max_connections() as usize
        }
    }

    impl Pooled<PgConnection> for PoolConnection<Postgres> {
        fn driver(&mut self) -> &mut PgConnection {
            self
        }

        fn close(self: Box<Self>) {
            drop(self.detach());
        }

        fn is_in_transaction(&self) -> bool {
            Connection::is_in_transaction(&**self)
        }

        /// The probe has no time limit, like the ping that sqlx itself sends when a connection is returned.
        fn release_unchecked(self: Box<Self>) {
            release_after_probe(self, Duration::MAX);
        }

        /// sqlx waits for each answer before its next request, and prepares statements by itself.
        fn keep(
            self: Box<Self>,
        ) -> Result<Box<dyn Keeper<PgConnection>>, Box<dyn Pooled<PgConnection>>> {
            Err(self)
        }
    }
}

#[cfg(feature = "deadpool")]
mod for_deadpool {
    use std::{pin::pin, sync::Arc};

    use deadpool_postgres::Object;
    use tokio::time::timeout;
    use tokio_postgres::Client;

    use super::{BoxFuture, Connected, Duration, Keeper, Pool, pipelined, prepared::Prepared};
    use crate::{
        inbox::{deadline::DEADLINE, error::Error},
        processing::connection::{Pooled, release_after_probe},
    };

    /// How long a login may take if the pool has no `create_timeout`. sqlx and bb8 have this default themselves.
    const LOGIN: Duration = Duration::from_secs(30);

    /// Returns whether a caller that still waits must be waiting for a login which nothing limits.
    fn has_endless_login(pool: &deadpool_postgres::Pool) -> bool {
        let status = pool.status();
        pool.timeouts().create.is_none() && status.size < status.max_size
    }

    impl Pool for deadpool_postgres::Pool {
        type Driver = Client;

        fn connect(&self) -> BoxFuture<'_, Connected<'static, Client>> {
            Box::pin(async {
                let mut getting = pin!(self.get());
                loop {
                    match timeout(LOGIN, &mut getting).await {
                        Ok(result) => return Ok(Box::new(result.map_err(Error::database)?) as _),
                        Err(_) if has_endless_login(self) => return Err(Error::silent()),
                        Err(_) => {}
                    }
                }
            })
        }

        fn has_idle(&self) -> bool {
            self.status().available > 0
        }

        fn capacity(&self) -> usize {
            self.status().max_size
        }
    }

    impl Pooled<Client> for Object {
        fn driver(&mut self) -> &mut Client {
            self
        }

        fn close(self: Box<Self>) {
            drop(Self::take(*self));
        }

        fn is_in_transaction(&self) -> bool {
            false
        }

        fn release_unchecked(self: Box<Self>) {
            release_after_probe(self, DEADLINE);
        }

        fn keep(self: Box<Self>) -> Result<Box<dyn Keeper<Client>>, Box<dyn Pooled<Client>>> {
            let sender = Prepared {
                cache: Arc::clone(&self.statement_cache),
                recycle_count: Object::metrics(&self).recycle_count,
            };
            Ok(pipelined::keep(self, sender))
        }
    }
}

#[cfg(feature = "bb8")]
mod for_bb8 {
    use bb8::{ManageConnection, PooledConnection};
    use futures_util::{FutureExt, TryFutureExt};
    use tokio::{io, task::unconstrained};
    use tokio_postgres::{Client, Config, NoTls, Transaction};

    use super::{
        BoxFuture, Connected, Keeper, Pool,
        pipelined::{self, Sender},
    };
    use crate::{
        inbox::{call::Call, deadline::DEADLINE, error::Error},
        processing::{
            connection::{Pooled, release_after_probe},
            handling::Taken,
        },
    };

    impl<M: ManageConnection<Connection = Client, Error = tokio_postgres::Error>> Pool
        for bb8::Pool<M>
    {
        type Driver = Client;

        fn connect(&self) -> BoxFuture<'_, Connected<'static, Client>> {
            Box::pin(async { Ok(Box::new(self.get_owned().await.map_err(Error::database)?) as _) })
        }

        fn has_idle(&self) -> bool {
            self.state().idle_connections > 0
        }

        fn capacity(&self) -> usize {
            self.config().max_size as usize
        }
    }

    impl<M: ManageConnection<Connection = Client>> Pooled<Client> for PooledConnection<'static, M> {
        fn driver(&mut self) -> &mut Client {
            self
        }

        /// A `Client` can only be closed by dropping it, but bb8 only lends it. We therefore replace it with a client
        /// that is already closed, and the pool sees `is_closed()`. That stand-in is made by connecting to a buffer
        /// instead of a server.
        fn close(mut self: Box<Self>) {
            /// The server's messages `AuthenticationOk` and `ReadyForQuery`, which complete a login.
            const GREETING: &[u8] = b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I";
            let (mut config, buffer) = (Config::new(), io::join(GREETING, io::sink()));
            let connecting = unconstrained(config.user("none").connect_raw(buffer, NoTls));
            if let Some(Ok((closed, _))) = connecting.now_or_never() {
                **self = closed;
            }
        }

        fn is_in_transaction(&self) -> bool {
            false
        }

        fn release_unchecked(self: Box<Self>) {
            release_after_probe(self, DEADLINE);
        }

        fn keep(self: Box<Self>) -> Result<Box<dyn Keeper<Client>>, Box<dyn Pooled<Client>>> {
            Ok(pipelined::keep(self, Unprepared))
        }
    }

    /// bb8 has no statement cache.
    struct Unprepared;

    impl Sender for Unprepared {
        fn send<'t>(
            &'t self,
            transaction: &'t Transaction<'_>,
            call: Call<'t, Taken>,
        ) -> BoxFuture<'t, Result<Option<Taken>, Error>> {
            Box::pin(call.run(transaction).map_ok(Some))
        }
    }
}
