//! What the pages ask of the database: a method for each file in `queries/`.
//!
//! Apart from the function for an error's headline, the queries use only objects that the reference describes. They
//! work with the extension and with `inbox.sql`. Lists and counts read all stored messages; everything else is found
//! through indexes.
//!
//! What several queries share is in `queries/shared/`. The head of a query names the files that it
//! follows, and has an example of its parameters. The console sends these files one after the other, and
//! so can you, in `queries/`:
//!
//! ```sh
//! (echo 'PREPARE q AS'; cat shared/{unprocessed,messages}.sql context_queue.sql; echo 'EXECUTE q(1);') | psql
//! ```
//!
//! To get the console's plan, add the `settings` of `database.rs`.

use deadpool_postgres::Transaction;
use tokio_postgres::{Error, Statement, types::ToSql};

use crate::{
    database::{Parameters, Rows, Session},
    filter::{Filter, pattern},
    rows::{
        Blocked, Claim, Context, Count, DeclaredType, ErrorGroup, ErrorText, FailureGroup,
        FirstFailure, FromRow, Housekeeping, InLine, LineRules, ListedContext, Message, Owner,
        Pause, Payload, Place, Queued, RecordedError, SinceTrial, Target, Tried, Unsearched,
    },
};

const UNPROCESSED: &str = include_str!("queries/shared/unprocessed.sql");
const SKIPPED: &str = include_str!("queries/shared/skipped.sql");
const MESSAGES: &str = include_str!("queries/shared/messages.sql");
const ORDERING: &str = include_str!("queries/shared/ordering.sql");
const FILTER: &str = include_str!("queries/shared/filter.sql");
const CONTEXT: &str = include_str!("queries/context.sql");

/// How many messages or contexts are on one page.
pub(crate) const PAGE: usize = 50;

/// Up to how many failed messages are grouped by error. For more, that takes too many seconds.
pub(crate) const GROUPED: i64 = 100_000;

/// How many rejected messages of a card are checked for a retry. Each check evaluates a release condition.
pub(crate) const CHECKED: i64 = 1000;

/// How many contexts, and how many stored messages, a search for a text reads. No index can help it.
pub(crate) const SEARCHED: i64 = 50_000;

/// How much of an error or a payload the page of a message shows.
const LONG: i32 = 50_000;

/// How much of a payload a list shows.
const SHORT: i32 = 2000;

/// A page of messages and, if there are more, the place after which the next page starts.
type Paged = Result<(Vec<Message>, Option<String>), Error>;

/// Puts a query behind its shared files. Its first line, a comment on what it answers, is repeated at the top,
/// because `pg_stat_activity` shows only the start of a statement.
fn following(shared: &[&str], sql: &str) -> String {
    let title = sql.lines().next().unwrap_or_default();
    format!("{title}\n{}{sql}", shared.concat())
}

/// Queries that follow the shared files.
impl Session {
    async fn with_messages<T: FromRow>(&self, sql: &str, parameters: Parameters<'_>) -> Rows<T> {
        self.query(&following(&[UNPROCESSED, MESSAGES], sql), parameters)
            .await
    }

    async fn with_ordering<T: FromRow>(&self, sql: &str, parameters: Parameters<'_>) -> Rows<T> {
        self.query(
            &following(&[UNPROCESSED, MESSAGES, ORDERING], sql),
            parameters,
        )
        .await
    }

    async fn with_filter<T: FromRow>(
        &self,
        sql: &str,
        filter: &Filter,
        more: Parameters<'_>,
    ) -> Rows<T> {
        let search = match filter.exact {
            true => filter.search.clone(),
            false => pattern(&filter.search),
        };
        let mut parameters: Vec<&(dyn ToSql + Sync)> = vec![
            &filter.status,
            &filter.kind,
            &filter.name,
            &filter.message_type,
            &filter.error,
            &filter.context,
            &search,
            &filter.exact,
            &filter.text,
        ];
        parameters.extend(more);
        let source = match filter.is_for_skipped() {
            true => SKIPPED,
            false => UNPROCESSED,
        };
        let sql = following(&[source, MESSAGES, FILTER], sql);
        self.query(&sql, &parameters).await
    }
}

/// The overview.
impl Session {
    pub(crate) async fn owners(&self) -> Rows<Owner> {
        let sql = include_str!("queries/owners.sql");
        self.with_messages(sql, &[]).await
    }

    pub(crate) async fn paused_consumers(&self, consumer: &str) -> Rows<Pause> {
        let sql = include_str!("queries/paused_consumers.sql");
        self.query(sql, &[&consumer]).await
    }

    pub(crate) async fn overdue_housekeeping(&self) -> Result<Option<Housekeeping>, Error> {
        let sql = include_str!("queries/overdue_housekeeping.sql");
        Ok(self.query(sql, &[]).await?.pop())
    }

    pub(crate) async fn blocked_contexts(&self) -> Rows<Blocked> {
        let sql = include_str!("queries/blocked_contexts.sql");
        self.with_ordering(sql, &[]).await
    }

    pub(crate) async fn failure_groups(
        &self,
        by_error: bool,
        (consumers, errors): (Vec<&str>, Vec<&str>),
    ) -> Rows<FailureGroup> {
        let sql = include_str!("queries/failure_groups.sql");
        self.with_ordering(sql, &[&by_error, &consumers, &errors])
            .await
    }

    pub(crate) async fn retryable_message(&self, ids: &[i64]) -> Result<Option<i64>, Error> {
        let sql = include_str!("queries/retryable_message.sql");
        Ok(self.with_ordering(sql, &[&ids, &CHECKED]).await?.pop())
    }

    pub(crate) async fn frequent_texts(&self, ids: &[i64], status: &str) -> Rows<ErrorText> {
        let sql = include_str!("queries/frequent_texts.sql");
        self.with_messages(sql, &[&ids, &status]).await
    }

    pub(crate) async fn first_failure(
        &self,
        ids: &[i64],
        error: &str,
    ) -> Result<Option<FirstFailure>, Error> {
        if !self.may_read_errors {
            return Ok(None);
        }
        let sql = include_str!("queries/first_failure.sql");
        Ok(self.with_messages(sql, &[&ids, &error]).await?.pop())
    }
}

/// The search.
impl Session {
    /// Makes the search of a filter exact if the inbox knows a context or a message of that id.
    pub(crate) async fn narrow(&self, mut filter: Filter) -> Result<Filter, Error> {
        filter.search = filter.search.trim().to_owned();
        let search = filter.search.as_str();
        if !filter.exact && !search.is_empty() {
            filter.exact = !self.exact_matches(search).await?.is_empty()
                || !self.claims_by_id(&[search]).await?.is_empty();
        }
        Ok(filter)
    }

    async fn exact_matches(&self, id: &str) -> Rows<i64> {
        let sql = include_str!("queries/exact_matches.sql");
        self.with_filter(sql, &Filter::exactly(id), &[]).await
    }

    pub(crate) async fn exact_contexts(&self, id: &str, skip: i64) -> Rows<i64> {
        let sql = include_str!("queries/exact_contexts.sql");
        self.with_filter(sql, &Filter::exactly(id), &[&skip]).await
    }

    pub(crate) async fn unsearched(&self) -> Result<Unsearched, Error> {
        let sql = include_str!("queries/unsearched.sql");
        let mut rows = self.query(sql, &[&SEARCHED]).await?;
        Ok(rows.pop().unwrap_or_default())
    }

    pub(crate) async fn similar_contexts(
        &self,
        search: &str,
        skip: i64,
        Unsearched { contexts, messages }: &Unsearched,
    ) -> Rows<i64> {
        let sql = include_str!("queries/similar_contexts.sql");
        self.query(sql, &[&pattern(search), &skip, contexts, messages])
            .await
    }

    /// Returns the messages with exactly this id, whatever has become of them.
    pub(crate) async fn messages_by_id(&self, id: &str) -> Rows<Message> {
        let sql = include_str!("queries/records_by_id.sql");
        let ids: Vec<i64> = self.with_filter(sql, &Filter::exactly(id), &[]).await?;
        let mut messages = self.listed_messages(&ids).await?;
        messages.extend(self.claims_by_id(&[id]).await?);
        Ok(messages)
    }

    pub(crate) async fn claims_by_id(&self, ids: &[&str]) -> Rows<Message> {
        let sql = include_str!("queries/claims_by_id.sql");
        let claims: Vec<Claim> = self.query(sql, &[&ids]).await?;
        Ok(claims.into_iter().map(Message::from).collect())
    }
}

/// Contexts.
impl Session {
    pub(crate) async fn listed_contexts(&self, ids: &[i64]) -> Rows<ListedContext> {
        let sql = include_str!("queries/listed_contexts.sql");
        self.query(sql, &[&ids]).await
    }

    pub(crate) async fn context(&self, id: i64) -> Result<Option<Context>, Error> {
        Ok(self.query(CONTEXT, &[&id]).await?.pop())
    }

    pub(crate) async fn context_types(&self, context: &Context) -> Rows<DeclaredType> {
        let sql = include_str!("queries/context_types.sql");
        let (sequence, waits_for) = (&context.sequence_name, &context.waits_for);
        self.with_ordering(sql, &[sequence, &context.id, waits_for])
            .await
    }

    pub(crate) async fn context_queue(&self, id: i64) -> Rows<Queued> {
        let sql = include_str!("queries/context_queue.sql");
        self.with_messages(sql, &[&id]).await
    }

    pub(crate) async fn context_claims(&self, id: i64) -> Rows<Message> {
        let sql = include_str!("queries/context_claims.sql");
        let claims: Vec<Claim> = self.query(sql, &[&id]).await?;
        Ok(claims.into_iter().map(Message::from).collect())
    }
}

/// A transaction in which nobody else can change a context or store a message in it, so that an action finds the
/// context as it was checked.
pub(crate) struct ContextLock<'a> {
    transaction: Transaction<'a>,
    id: i64,
}

impl Session {
    pub(crate) async fn lock_context(&mut self, id: i64) -> Result<ContextLock<'_>, Error> {
        let transaction = self.begin().await?;
        let statement = transaction
            .prepare_cached(include_str!("queries/lock_context.sql"))
            .await?;
        transaction.execute(&statement, &[&id]).await?;
        Ok(ContextLock { transaction, id })
    }
}

impl ContextLock<'_> {
    async fn query<T: FromRow>(&self, sql: &str) -> Result<Option<T>, Error> {
        let statement = self.transaction.prepare_cached(sql).await?;
        let row = self.transaction.query_opt(&statement, &[&self.id]).await?;
        row.as_ref().map(T::from_row).transpose()
    }

    pub(crate) async fn context(&self) -> Result<Option<Context>, Error> {
        self.query(CONTEXT).await
    }

    /// Calls the function `inbox_{name}` for the context.
    pub(crate) async fn call(&self, name: &'static str) -> Result<bool, Error> {
        Ok(self.query(&format!("SELECT inbox_{name}($1)")).await? == Some(true))
    }

    pub(crate) async fn commit(self) -> Result<(), Error> {
        self.transaction.commit().await
    }
}

/// Messages.
impl Session {
    /// Runs a query with one parameter. If it has fewer rows than expected, the others may be of skipped messages.
    async fn with_skipped_too<T: FromRow>(
        &self,
        shared: &[&str],
        sql: &str,
        (parameter, expected): (&(dyn ToSql + Sync), usize),
    ) -> Rows<T> {
        let mut rows = Vec::new();
        for source in [UNPROCESSED, SKIPPED] {
            if rows.len() < expected {
                let sql = following(&[&[source], shared].concat(), sql);
                rows.extend(self.query::<T>(&sql, &[parameter]).await?);
            }
        }
        Ok(rows)
    }

    pub(crate) async fn listed_messages(&self, ids: &[i64]) -> Rows<Message> {
        let sql = include_str!("queries/listed_messages.sql");
        self.with_skipped_too(&[MESSAGES, ORDERING], sql, (&ids, ids.len()))
            .await
    }

    pub(crate) async fn payloads(&self, ids: &[i64]) -> Rows<Payload> {
        let sql = include_str!("queries/payloads.sql");
        let length = if ids.len() == 1 { LONG } else { SHORT };
        self.query(sql, &[&ids, &length]).await
    }

    pub(crate) async fn message_errors(&self, id: i64) -> Rows<RecordedError> {
        if !self.may_read_errors {
            return Ok(Vec::new());
        }
        let sql = include_str!("queries/message_errors.sql");
        self.with_messages(sql, &[&id, &LONG]).await
    }

    pub(crate) async fn last_error(&self, id: i64) -> Result<Option<String>, Error> {
        let sql = include_str!("queries/last_error.sql");
        let mut errors = self.with_skipped_too(&[MESSAGES], sql, (&id, 1)).await?;
        Ok(errors.pop())
    }
}

/// The messages of a filter.
impl Session {
    pub(crate) async fn sequence_names(&self) -> Rows<String> {
        let sql = include_str!("queries/sequence_names.sql");
        self.query(sql, &[]).await
    }

    /// Counts each type and status, whatever type and status the filter has.
    pub(crate) async fn matching_counts(&self, filter: &Filter) -> Rows<Count> {
        let sql = include_str!("queries/matching_counts.sql");
        let mut counts: Vec<Count> = Vec::new();
        for status in ["", "skipped"] {
            let filter = Filter {
                status: status.to_owned(),
                message_type: String::new(),
                ..filter.clone()
            };
            counts.extend(self.with_filter::<Count>(sql, &filter, &[]).await?);
        }
        counts.sort_by(|one, other| one.message_type.cmp(&other.message_type));
        Ok(counts)
    }

    pub(crate) async fn matching_errors(&self, filter: &Filter) -> Rows<ErrorGroup> {
        let sql = include_str!("queries/matching_errors.sql");
        self.with_filter(sql, filter, &[]).await
    }

    pub(crate) async fn matching_page(&self, filter: &Filter, after: &str) -> Paged {
        self.matching_page_above(0, filter, after).await
    }

    /// The same for the messages above an id.
    pub(crate) async fn matching_page_above(&self, id: i64, filter: &Filter, after: &str) -> Paged {
        let sql = include_str!("queries/matching_page.sql");
        let limit = PAGE as i64 + 1;
        let found: Vec<Place> = self
            .with_filter(sql, filter, &[&after, &limit, &id])
            .await?;
        let ids: Vec<i64> = found.iter().take(PAGE).map(|it| it.id).collect();
        let next = (found.len() > PAGE).then(|| found[PAGE - 1].place.clone());
        Ok((self.listed_messages(&ids).await?, next))
    }

    pub(crate) async fn matching_targets(
        &self,
        filter: &Filter,
        statuses: &[&str],
        until: &str,
        is_trial: bool,
        is_skip: bool,
    ) -> Rows<Target> {
        let sql = include_str!("queries/matching_targets.sql");
        self.with_filter(sql, filter, &[&statuses, &until, &is_trial, &is_skip])
            .await
    }
}

/// Actions and trials.
impl Session {
    pub(crate) async fn oldest_gaps(&self, sequence: &str, until: &str) -> Rows<String> {
        let sql = include_str!("queries/oldest_gaps.sql");
        self.with_ordering(sql, &[&sequence, &until]).await
    }

    pub(crate) async fn lines(&self, ids: &[i64]) -> Rows<InLine> {
        let sql = include_str!("queries/lines.sql");
        self.with_ordering(sql, &[&ids]).await
    }

    pub(crate) async fn line_rules(&self, contexts: &[i64]) -> Rows<LineRules> {
        let sql = include_str!("queries/line_rules.sql");
        self.query(sql, &[&contexts]).await
    }

    pub(crate) async fn prepare_skip(&self) -> Result<Statement, Error> {
        self.prepare(include_str!("queries/skip.sql")).await
    }

    pub(crate) async fn rejected_in_order(&self, ids: &[i64]) -> Rows<i64> {
        let sql = include_str!("queries/rejected_in_order.sql");
        self.with_ordering(sql, &[&ids]).await
    }

    pub(crate) async fn prepare_force_in_order(&self) -> Result<Statement, Error> {
        let sql = include_str!("queries/force_in_order.sql");
        self.prepare(&following(&[UNPROCESSED, MESSAGES, ORDERING], sql))
            .await
    }

    /// Prepares the call of the function `inbox_{name}` for a message.
    pub(crate) async fn prepare_call(&self, name: &'static str) -> Result<Statement, Error> {
        let sql = format!(
            "SELECT CASE WHEN inbox_{name}(t.id) THEN 'done' ELSE 'refused' END FROM sequenced_message t
             WHERE t.id = split_part($1, '/', 1)::bigint
               AND concat_ws('/', t.id, extract(epoch FROM t.state_changed_at)) = $1"
        );
        self.prepare(&sql).await
    }

    /// Runs a prepared action, and names the outcome. The target is an id, with the time of the message's last
    /// change. Returns `None` if that is different now.
    pub(crate) async fn act(
        &self,
        statement: &Statement,
        target: &str,
    ) -> Result<Option<String>, Error> {
        Ok(self.query(statement, &[&target]).await?.pop())
    }

    pub(crate) async fn before_trial(&self, ids: &[i64]) -> Rows<Tried> {
        let sql = include_str!("queries/before_trial.sql");
        self.with_messages(sql, &[&ids]).await
    }

    pub(crate) async fn since_trial(&self, messages: &[&Tried]) -> Rows<SinceTrial> {
        let sql = include_str!("queries/since_trial.sql");
        let types = Vec::from_iter(messages.iter().map(|it| &it.message_type));
        let ids = Vec::from_iter(messages.iter().map(|it| &it.idempotence_id));
        let are_plain = Vec::from_iter(messages.iter().map(|it| it.is_plain));
        self.with_messages(sql, &[&types, &ids, &are_plain]).await
    }
}
