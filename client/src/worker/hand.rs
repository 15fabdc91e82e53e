//! The messages that one worker holds, and how it processes them in batches (W35, W38).

use std::{
    mem, slice,
    time::{Duration, Instant},
};

use super::{size::SMALLEST_BATCH, team::Team};
use crate::{
    driver::Driver,
    error::{Error, HandlerError},
    failure::unrecorded,
    gate::{Closed, alone_if},
    handler::HandlerFuture,
    leased::Leased,
    lock::lock,
    message::Message,
    outcome::{Outcome, Status, Swept},
    poll::give_back,
    run::{BATCH_LOCK_TIMEOUT, Run},
};

/// After this time, a worker gives back what it has not started, because others may be idle.
const LONGEST_TURN: Duration = Duration::from_secs(1);

/// It outlives the futures that work on it, so that nothing is forgotten when those fail or are dropped.
pub(super) struct Hand<'t> {
    team: &'t Team<'t>,
    /// The messages whose leases the worker has to end.
    pub(super) messages: Vec<Leased>,
    /// How many of the first ones have begun.
    pub(super) started: usize,
    /// The failure of the first one, if only a new connection can record it.
    pub(super) failure: Option<HandlerError>,
    pub(super) swept: Swept,
}

impl<'t> Hand<'t> {
    pub(super) fn new(team: &'t Team<'t>) -> Self {
        Self {
            team,
            messages: Vec::new(),
            started: 0,
            failure: None,
            swept: Swept::default(),
        }
    }

    /// Processes the messages or gives them back.
    pub(super) async fn play<'m, D, F>(
        &mut self,
        run: &mut Run<'_, D, F>,
        mut suspect: Option<Closed>,
    ) -> Result<(), Error>
    where
        D: Driver,
        F: for<'h> FnMut(D::Handle<'h>, &'h [&'h Message<'m>]) -> HandlerFuture<'h> + Send,
    {
        let team = self.team;
        let mut turn = Instant::now();
        while !self.messages.is_empty() && !team.stop.is_cancelled() {
            let size = lock(&team.size).get();
            let group = self
                .messages
                .iter()
                .take(size)
                .take_while(|it| !it.is_single)
                .count();
            self.started = if group < SMALLEST_BATCH { 1 } else { group };
            let began = Instant::now();
            let deliveries: Vec<_> = self.messages[..self.started]
                .iter()
                .map(Leased::delivery)
                .collect();
            let results = if let [delivery] = &*deliveries {
                vec![alone_if(suspect.take(), team.consumer.lease, run.one(delivery)).await]
            } else {
                match run
                    .transaction(&Vec::from_iter(&deliveries), Some(BATCH_LOCK_TIMEOUT))
                    .await
                {
                    Ok(outcomes) => outcomes.into_iter().map(Ok).collect(),
                    Err(error) => {
                        self.single_out(run.connection, error).await?;
                        // Its own turn must come, or it would fail one batch after the other.
                        turn = Instant::now();
                        continue;
                    }
                }
            };
            if self.started > 1 || status(&results[0]) == Some(Status::Processed) {
                lock(&team.size).succeeded(self.started, began.elapsed());
            }
            for not_taken in self.finish(results)? {
                self.give_back_run(run.connection, &not_taken).await?;
            }
            if turn.elapsed() > LONGEST_TURN {
                break;
            }
        }
        give_back(team.consumer, run.connection, &self.messages).await?;
        self.messages.clear();
        Ok(())
    }

    /// Takes the started messages off the hand, and returns those that were not taken. Fails if the
    /// inbox could not be told.
    pub(super) fn finish(
        &mut self,
        results: Vec<Result<Outcome, Error>>,
    ) -> Result<Vec<Leased>, Error> {
        let statuses: Vec<_> = results.iter().map(status).collect();
        for result in results {
            self.failure = result.as_ref().err().and_then(unrecorded);
            self.swept.count(result)?;
        }
        self.team.pulse.finished(self.started);
        let finished: Vec<_> = self
            .messages
            .drain(..mem::take(&mut self.started))
            .collect();
        let mut not_taken = Vec::new();
        for (leased, status) in finished.into_iter().zip(statuses) {
            self.team.debts.finish(&leased);
            match status {
                Some(Status::Processed) => {}
                Some(Status::NotTaken) => not_taken.push(leased),
                // A failure ends the lease of its whole run, so another worker may have the rest.
                _ => self.messages.retain(|it| !it.has_context_of(&leased)),
            }
        }
        Ok(not_taken)
    }

    /// Follows a failed batch, which records nothing. The message that has failed will run by itself,
    /// or each one if nobody knows which.
    async fn single_out<D: Driver>(
        &mut self,
        connection: &mut D,
        error: Error,
    ) -> Result<(), Error> {
        lock(&self.team.size).batch_failed();
        if error.is_silent() {
            return Err(error);
        }
        // If the connection is lost, it is this batch that was interrupted, and not the next message.
        drop(connection.begin().await?);
        let (name, _) = error.split_name();
        let batch = &mut self.messages[..self.started];
        match name.and_then(|name| batch.iter().position(|it| it.message.name() == name)) {
            Some(place) => batch[place].is_single = true,
            None => batch.iter_mut().for_each(|it| it.is_single = true),
        }
        self.started = 0;
        Ok(())
    }

    /// The rest of a run may still be leased after a message that was not taken.
    async fn give_back_run<D: Driver>(
        &mut self,
        connection: &mut D,
        head: &Leased,
    ) -> Result<(), Error> {
        if let Some(next) = self.messages.iter().find(|it| it.has_context_of(head)) {
            give_back(self.team.consumer, connection, slice::from_ref(next)).await?;
            self.messages.retain(|it| !it.has_context_of(head));
        }
        Ok(())
    }
}

fn status(result: &Result<Outcome, Error>) -> Option<Status> {
    result.as_ref().ok().map(|it| it.status)
}
