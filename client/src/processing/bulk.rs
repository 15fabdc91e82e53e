//! Passes a list of messages to a bulk handler, and splits a list that fails until the bad message is alone (W43).

use tracing::Instrument;

use super::{
    connection::Connected,
    failure::{Failure, Kind},
    handler::AnyBulkHandler,
    job::Job,
    outcome::Outcome,
    processor::Processor,
    telemetry::{Observation, log_failure},
    transaction::{Ended, Transaction, store_all},
};
use crate::{
    driver::Driver,
    error::Error,
    inbox::{
        delivery::{Delivery, fitting},
        protocol::record_failure_of,
    },
    text::as_ascii,
};

/// The `batch_size` of a bulk handler, unless the user sets one.
pub(crate) const DEFAULT_LIST: usize = 500;

/// With `concurrency`, a task gets at least this many messages, because shorter lists only fill the CPUs.
pub(crate) const MESSAGES_PER_TASK: usize = 100;

/// A failed list becomes this many parts, so three splits find one message in 500.
const PARTS: usize = 8;

impl<'r, 'm, D: Driver, G: Future<Output = Connected<'r, D>>> Processor<'r, 'm, D, G> {
    /// Processes the list that begins with the first job, and returns its outcomes. A failed list returns none, and
    /// the next calls process its parts.
    pub(super) async fn process_list(
        &mut self,
        handler: &dyn AnyBulkHandler<D>,
        jobs: &mut [Job<'m>],
    ) -> Result<Vec<Outcome>, Error> {
        let length = list_length(jobs, self.policy.batch_size);
        let jobs = &mut jobs[..length];
        if let [job] = jobs {
            return Ok(vec![self.process(job).await?]);
        }
        let list = Vec::from_iter(jobs.iter().map(Job::delivery));
        let observation = Observation::start_list(self.policy, &list);
        let transaction = self.transact_list(handler, &list);
        let result = transaction.instrument(observation.span.clone()).await;
        match self.slot.checked(result).await {
            Ok(outcomes) => {
                observation.end_list(&outcomes, None);
                Ok(outcomes)
            }
            Err(error) if Ended::is(&error) => {
                let failure = Failure::of(&error);
                let outcomes = self.dead_letter_all(&list, &failure).await?;
                observation.end_list(&outcomes, Some(&failure));
                Ok(outcomes)
            }
            Err(error) => {
                observation.end_as_repeated();
                split(jobs, Failure::of(&error).kind);
                Ok(Vec::new())
            }
        }
    }

    async fn transact_list(
        &mut self,
        handler: &dyn AnyBulkHandler<D>,
        list: &[Delivery<'_, 'm>],
    ) -> Result<Vec<Outcome>, Error> {
        let (policy, witness) = (self.policy, self.slot.sibling());
        let (connection, session) = self.slot.get_with_session().await?;
        let mut transaction =
            Transaction::begin_for_handler(policy, connection, Vec::new()).await?;
        let are_taken = transaction.take(policy, &Vec::from_iter(list)).await?;
        session.clone_from(&transaction.session);

        let answers = list.iter().zip(&are_taken);
        let taken = Vec::from_iter(answers.filter_map(|(it, is_taken)| is_taken.then_some(it)));
        if taken.is_empty() {
            session.is_committing = true;
            transaction.commit_unhandled().await?;
        } else {
            let messages = Vec::from_iter(taken.iter().map(|it| it.message.to_stored()));
            let call = async { handler.call_all(&mut transaction.inner, &messages).await };
            if let Err(failure) = self.handler.run(policy, session, &taken, call).await {
                return Err(transaction.roll_back_with_witness(failure, witness).await);
            }
            session.is_committing = true;
            transaction.commit_handled().await?;
        }
        let outcomes = are_taken.into_iter().map(|is_taken| match is_taken {
            true => Outcome::Processed,
            false => Outcome::NotTaken,
        });
        Ok(outcomes.collect())
    }

    /// The handler has ended the transaction, so it may have committed writes for any message of the list. One
    /// transaction records them all, or a worker could start the successor of the first dead letter. The inbox ignores
    /// the duplicates, and stores the messages that a dead letter blocks.
    async fn dead_letter_all(
        &mut self,
        list: &[Delivery<'_, 'm>],
        failure: &Failure,
    ) -> Result<Vec<Outcome>, Error> {
        let (policy, retries) = (self.policy, failure.retries(self.policy));
        let texts = Vec::from_iter(list.iter().map(|it| text_for(it, list, failure)));
        let calls = list.iter().zip(&texts).map(|(delivery, text)| {
            record_failure_of(&policy.name, &delivery.whole(), text, None, retries)
        });
        let calls = Vec::from_iter(calls);
        let result = store_all(policy, self.slot.get().await?, calls).await;
        let answers = self.slot.checked(result).await?;
        let outcomes = Vec::from_iter(answers.into_iter().map(|it| failure.outcome(it)));
        for (delivery, outcome) in list.iter().zip(&outcomes) {
            log_failure(policy, delivery, failure, Ok(outcome));
        }
        Ok(outcomes)
    }
}

/// Returns the error of a dead letter whose list has ended its transaction. The messages that wait behind it will run
/// when an operator resolves it, so the text says how far the list went. Every database encoding has ASCII.
fn text_for(failed: &Delivery<'_, '_>, list: &[Delivery<'_, '_>], failure: &Failure) -> String {
    let is_in_context = |it: &&Delivery| it.context.is_some() && it.context == failed.context;
    match list.iter().rfind(is_in_context) {
        Some(last) if last.id != failed.id => as_ascii(&format!(
            "for this message, and for those behind it up to {}: {}",
            last.id, failure.text
        )),
        _ => as_ascii(&failure.text),
    }
}

/// Returns how many of the first jobs form a list.
fn list_length(jobs: &[Job<'_>], batch_size: usize) -> usize {
    let stay_together = |job: &Job<'_>, next: &Job<'_>| {
        !job.ends_list && job.runs_alone.is_none() && next.runs_alone.is_none()
    };
    let part = jobs.chunk_by(stay_together).next().unwrap_or_default();
    fitting(part.iter().take(batch_size).map(|it| &it.message))
}

/// Marks the parts of a failed list. An outage has no bad message to search for: the first job runs alone, which
/// raises if the outage lasts, and the rest stay together. After a second outage, each meets it as a single message.
fn split(list: &mut [Job<'_>], kind: Kind) {
    let part_length = match kind {
        Kind::Blameless if list[0].has_met_outage => 1,
        Kind::Blameless => {
            list.iter_mut().for_each(|it| it.has_met_outage = true);
            list[0].ends_list = true;
            list.len()
        }
        _ => list.len().div_ceil(PARTS),
    };
    for last in list.chunks_mut(part_length).filter_map(<[_]>::last_mut) {
        last.ends_list = true;
    }
}
