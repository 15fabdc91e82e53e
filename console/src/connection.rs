//! The connections of the pool. Unlike those of `deadpool_postgres`, they keep the server's warnings.

use std::{
    future::poll_fn,
    sync::{
        Mutex, PoisonError,
        mpsc::{Receiver, channel},
    },
};

use deadpool::managed::{Manager, Metrics, RecycleResult};
use deadpool_postgres::ClientWrapper;
use tokio_postgres::{
    AsyncMessage, Config, Error, NoTls, Socket, error::DbError, tls::MakeTlsConnect,
};
use tokio_postgres_rustls::MakeRustlsConnect;

pub(crate) struct Connection {
    pub(crate) client: ClientWrapper,
    warnings: Mutex<Receiver<DbError>>,
}

impl Connection {
    async fn open<T>(config: &Config, tls: T) -> Result<Self, Error>
    where
        T: MakeTlsConnect<Socket, Stream: Send + 'static>,
    {
        let (client, mut socket) = config.connect(tls).await?;
        let (sender, warnings) = channel();
        // Messages are read in their order, so a warning is here before its statement returns.
        let reader = tokio::spawn(async move {
            while let Some(Ok(message)) = poll_fn(|it| socket.poll_message(it)).await {
                if let AsyncMessage::Notice(warning) = message {
                    let _ = sender.send(warning);
                }
            }
        });
        Ok(Self {
            client: ClientWrapper::new(client, reader),
            warnings: Mutex::new(warnings),
        })
    }

    /// Returns the warnings since the last call.
    pub(crate) fn take_warnings(&self) -> Vec<DbError> {
        let warnings = self.warnings.lock().unwrap_or_else(PoisonError::into_inner);
        warnings.try_iter().collect()
    }
}

pub(crate) struct Connector {
    pub(crate) config: Config,
    pub(crate) tls: Option<MakeRustlsConnect>,
}

impl Manager for Connector {
    type Type = Connection;
    type Error = Error;

    async fn create(&self) -> Result<Connection, Error> {
        match &self.tls {
            Some(tls) => Connection::open(&self.config, tls.clone()).await,
            None => Connection::open(&self.config, NoTls).await,
        }
    }

    /// The empty statement finds a broken connection. Warnings that nobody has taken must not pile up.
    async fn recycle(&self, connection: &mut Connection, _: &Metrics) -> RecycleResult<Error> {
        connection.client.simple_query("").await?;
        connection.take_warnings();
        Ok(())
    }
}
