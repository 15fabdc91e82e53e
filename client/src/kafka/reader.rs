//! Reads polls, makes messages of their records, and passes those to the consumer.

use rdkafka::{
    consumer::{Consumer as _, ConsumerContext},
    message::BorrowedMessage,
};
use tokio::{task::yield_now, time};
use tokio_util::sync::CancellationToken;

use super::{
    Error,
    advice::warn_of_repeat,
    backlog::Backlog,
    calls,
    context::Client,
    offsets::Ticket,
    poll::next_poll,
    record::{self, Interruption},
    starts::{Starts, stamped},
    watch::Watch,
};
use crate::{
    consumer::{Consumer, Pool},
    inbox::{driver::Nesting, error::HandlerError, message::Message},
    processing::{
        failure::Failure,
        telemetry::{Observation, count_ignored},
    },
    scheduler::dispatcher::{PAUSE, lacks_sequence},
};

/// The two steps in which a call ends. Without `finish_on_stop`, they are one.
pub(super) struct Ending {
    /// The loop reads no more, the workers stop, and the `shutdown_timeout` runs.
    pub(super) stop: CancellationToken,
    /// The loop also starts and repeats nothing.
    pub(super) halt: CancellationToken,
}

/// A record that `identify` has not ignored.
type Wanted<'m> = (&'m BorrowedMessage<'m>, Message<'m>, Ticket);

pub(super) struct Reader<'r, I, C: ConsumerContext + 'static, P: Pool> {
    pub(super) identify: &'r I,
    pub(super) kafka: &'r Client<C>,
    pub(super) consumer: &'r Consumer<P>,
    pub(super) backlog: Option<&'r Backlog<P>>,
    pub(super) ending: &'r Ending,
    pub(super) watch: Watch<'r>,
    pub(super) starts: Starts,
}

impl<I, C, P> Reader<'_, I, C, P>
where
    I: AsyncFnOnce(&mut Message<'_>) -> Result<(), HandlerError> + Clone,
    C: ConsumerContext + 'static,
    P: Pool,
{
    /// Passes each poll to the dispatcher. Without one, it finishes each poll before it reads the next. Returns
    /// how many messages it has read under suspicion.
    pub(super) async fn run(mut self) -> Result<usize, Error> {
        let (kafka, Ending { stop, halt }) = (self.kafka, self.ending);
        // A poll fills a list or a batch, but never waits for more records.
        let full_size = self.consumer.runner.policy.batch_size.max(100);
        let (mut stream, mut size) = (kafka.stream(), full_size);
        while let Some(poll) = stop
            .run_until_cancelled(next_poll(&mut stream, size, kafka))
            .await
        {
            let (records, tickets) = poll?;
            self.pass_poll(records, tickets).await?;
            if let Some(backlog) = self.backlog {
                let has_room = stop.run_until_cancelled(backlog.wait_for_room()).await;
                size = if has_room == Some(true) { full_size } else { 1 };
            } else {
                // A backlog of ignored records waits for nothing, and this task also stores the offsets and sees the stop.
                yield_now().await;
            }
        }
        if let Some(backlog) = self.backlog {
            halt.run_until_cancelled(backlog.dispatcher.wait_until_empty())
                .await;
        }
        Ok(self.starts.suspects)
    }

    async fn pass_poll(
        &mut self,
        records: Vec<BorrowedMessage<'_>>,
        mut tickets: Vec<Ticket>,
    ) -> Result<(), Error> {
        let halt = &self.ending.halt;
        let mut rest = &records[..];
        while !rest.is_empty() && !halt.is_cancelled() {
            let (messages, interruption) = self.identify_first(rest).await;
            let (first, others) = rest.split_at(messages.len());
            rest = others;
            let tickets = Vec::from_iter(tickets.drain(..first.len()));
            for (record, _) in first.iter().zip(&tickets).filter(|it| it.1.is_first) {
                self.starts.restart(record);
            }
            let wanted = self.finish_ignored(first, messages, tickets);
            self.pass_messages(wanted).await?;
            match interruption {
                Some(Interruption::Repeat(delay)) => {
                    halt.run_until_cancelled(time::sleep(delay)).await;
                }
                Some(Interruption::Fatal(error)) => return Err(error),
                None => {}
            }
        }
        Ok(())
    }

    /// Returns the messages up to the first record for which `identify` fails, and what to do about that one. An ignored
    /// record has no message.
    async fn identify_first<'m>(
        &self,
        records: &'m [BorrowedMessage<'_>],
    ) -> (Vec<Option<Message<'m>>>, Option<Interruption>) {
        let mut messages = Vec::new();
        for record in records {
            let identifying = record::identified(
                record,
                self.identify.clone(),
                &self.consumer.runner.policy.name,
            );
            match self.watch.during(record::place(record), identifying).await {
                Ok(message) => messages.push(message),
                Err(interruption) => return (messages, Some(interruption)),
            }
        }
        (messages, None)
    }

    /// Finishes the records that have no message, and returns the others. The three lists have the same order.
    fn finish_ignored<'m>(
        &self,
        records: &'m [BorrowedMessage<'m>],
        messages: Vec<Option<Message<'m>>>,
        tickets: Vec<Ticket>,
    ) -> Vec<Wanted<'m>> {
        let (mut wanted, mut ignored) = (Vec::new(), Vec::new());
        for ((record, message), ticket) in records.iter().zip(messages).zip(tickets) {
            match message {
                Some(message) => wanted.push((record, message, ticket)),
                None => ignored.push(ticket),
            }
        }
        if !ignored.is_empty() {
            count_ignored(&self.consumer.runner.policy.name, ignored.len());
            self.kafka.context().group.offsets.lock().finish(ignored);
        }
        wanted
    }

    async fn pass_messages(&mut self, wanted: Vec<Wanted<'_>>) -> Result<(), Error> {
        let (consumer, offsets) = (self.consumer, &self.kafka.context().group.offsets);
        // A test runs the same records again on purpose.
        let is_test = consumer.runner.policy.nesting == Nesting::Savepoint;
        let may_run = is_test || self.start(&wanted).await? && self.check(&wanted).await?;
        if !may_run || wanted.is_empty() {
            return Ok(());
        }

        let (mut messages, mut tickets) = (Vec::new(), Vec::new());
        for (record, message, ticket) in wanted {
            messages.push((message, self.starts.suspicion_of(record)));
            tickets.push(ticket);
        }
        let jobs = || {
            Vec::from_iter(messages.iter().map(|(message, suspicion)| {
                let mut job = consumer.runner.job(message);
                job.suspicion.clone_from(suspicion);
                job
            }))
        };
        if let Some(backlog) = self.backlog {
            backlog.dispatcher.add(jobs(), tickets);
        } else if self
            .repeat(|| consumer.process_jobs(jobs()))
            .await?
            .is_some()
        {
            offsets.lock().finish(tickets);
        }
        Ok(())
    }

    /// Counts a start for each partition whose first message is among these. Returns `false` if the halt comes first.
    async fn start(&mut self, wanted: &[Wanted<'_>]) -> Result<bool, Error> {
        let firsts = Vec::from_iter(wanted.iter().filter(|it| self.starts.begins_at(it.0)));
        let Some((_, oldest, _)) = firsts.first() else {
            return Ok(true);
        };
        let (runner, Starts { group, reader, .. }) = (&self.consumer.runner, &self.starts);
        let records = Vec::from_iter(firsts.iter().map(|it| stamped(it.0)));
        let call = || calls::start_reading(runner, group, reader, &records);
        let Some(starts) = self.ask_inbox(oldest, call).await? else {
            return Ok(false);
        };
        for ((record, _, ticket), start) in firsts.into_iter().zip(starts) {
            self.starts.note(record, start, &runner.policy.name);
            let offsets = &self.kafka.context().group.offsets;
            offsets.lock().begin_notes(ticket);
        }
        Ok(true)
    }

    /// Fails if one of these records could run twice. Returns `false` if the halt comes first.
    async fn check(&self, wanted: &[Wanted<'_>]) -> Result<bool, Error> {
        let old = Vec::from_iter(
            wanted
                .iter()
                .filter(|it| self.starts.may_be_forgotten(it.0)),
        );
        let Some((_, oldest, _)) = old.first() else {
            return Ok(true);
        };
        let runner = &self.consumer.runner;
        let records = Vec::from_iter(old.iter().map(|it| stamped(it.0)));
        let jobs = Vec::from_iter(old.iter().map(|it| runner.job(&it.1)));
        let call = || calls::check_replay(runner, &records, &jobs);
        match self.ask_inbox(oldest, call).await? {
            Some(Some(text)) => Err(Error::Forgotten { text }),
            answer => Ok(answer.is_some()),
        }
    }

    /// Repeats a call that the messages from `oldest` on wait for. Each failure counts as an error of that message, and
    /// the loop is not ready until the call succeeds. Returns `None` if the halt comes first.
    async fn ask_inbox<T, F: Future<Output = Result<T, crate::Error>>>(
        &self,
        oldest: &Message<'_>,
        call: impl Fn() -> F,
    ) -> Result<Option<T>, Error> {
        let (runner, halt) = (&self.consumer.runner, &self.ending.halt);
        let mut unready = None;
        loop {
            // Without a dispatcher, the loop finishes its poll also after the halt, so it needs the answer.
            let result = match self.backlog {
                Some(_) => halt.run_until_cancelled(call()).await,
                None => Some(call().await),
            };
            let error = match result.transpose() {
                Ok(answer) => return Ok(answer),
                Err(error) if error.is_misconfiguration() => return Err(error.into()),
                Err(error) => error,
            };
            unready.get_or_insert_with(|| runner.shared.unready.add());
            let job = runner.job(oldest);
            Observation::start(&runner.policy, &job.delivery())
                .end(None, Some(&Failure::of(&error)));
            warn_of_repeat(&runner.policy, &error);
            if halt.run_until_cancelled(time::sleep(PAUSE)).await.is_none() {
                return Ok(None);
            }
        }
    }

    /// Repeats a call until it succeeds. Returns `None` if the halt comes first.
    async fn repeat<T, F: Future<Output = Result<T, crate::Error>>>(
        &self,
        call: impl Fn() -> F,
    ) -> Result<Option<T>, Error> {
        let (policy, halt) = (&self.consumer.runner.policy, &self.ending.halt);
        loop {
            match call().await {
                Ok(answer) => return Ok(Some(answer)),
                Err(error) if lacks_sequence(&error) => return Err(Error::undeclared(policy)),
                Err(error) => warn_of_repeat(policy, &error),
            }
            if halt.run_until_cancelled(time::sleep(PAUSE)).await.is_none() {
                return Ok(None);
            }
        }
    }
}
