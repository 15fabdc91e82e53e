//! The statements before and after a consumer's handler: the take, and `inbox_done`.
//!
//! They run for every message, and unless they are prepared, the server plans them each time. Each is therefore one flat
//! select list, which the server evaluates from left to right. With subqueries to force that order, an unprepared take
//! was measured to cost as much again as the whole transaction.

use serde::de::IgnoredAny;

use super::session::{RESTORE_LOCK_TIMEOUT, Session, Setting};
use crate::inbox::{
    call::{Call, read_json},
    delivery::Delivery,
    driver::Row,
    error::Error,
    protocol::arguments,
};

/// What [`take_all`] returns.
pub struct Taken {
    /// For each message, whether its handler must run now.
    pub(crate) answers: Vec<bool>,
    pub(crate) session: Session,
    /// The role with which the take has run, as an SQL literal.
    pub(crate) role: String,
}

/// Applies the settings, of which there is at least one, takes the messages, and asks for the session.
pub(crate) fn take_all<'a>(
    consumer: &'a str,
    batch: &[&Delivery<'a, '_>],
    settings: &[Setting],
) -> Call<'a, Taken> {
    let (take, values) = match batch {
        [one] => (
            format!("ARRAY[@.inbox_take({})]", arguments(one)),
            one.scalars(consumer),
        ),
        _ => (
            take_batch(batch).to_owned(),
            Delivery::arrays(batch, consumer),
        ),
    };
    let apply = Setting::list(settings);
    let restore = match settings.iter().any(Setting::ends_with_call) {
        true => RESTORE_LOCK_TIMEOUT,
        false => "NULL",
    };
    let sql = format!(
        "SELECT pg_catalog.json_build_array(ARRAY[{apply}], {take}, {restore},
             pg_catalog.pg_backend_pid(), pg_catalog.pg_current_xact_id_if_assigned(),
             pg_catalog.quote_literal(pg_catalog.current_setting('role')))::text"
    );
    Call::new(sql, values, read_taken)
}

/// The content can be left out only if the inbox has all the messages. In a mixed batch, the stored ones get NULL as
/// their payload, which never replaces a stored payload.
fn take_batch(batch: &[&Delivery<'_, '_>]) -> &'static str {
    if batch.iter().all(|it| it.is_stored) {
        "@.inbox_take_batch($1, $2, $3, types => $5, positions => $6::bigint[])"
    } else {
        "@.inbox_take_batch($1, $2, $3, $4, $5, $6::bigint[], $7, $8::jsonb[])"
    }
}

fn read_taken(rows: Vec<Row>) -> Result<Taken, Error> {
    let (IgnoredAny, answers, IgnoredAny, pid, transaction, role) = read_json(rows)?;
    Ok(Taken {
        answers,
        session: Session::new(pid, transaction),
        role,
    })
}

/// A request that calls `inbox_done`: some statements, and the columns of the SELECT that follows them.
///
/// Every role may call that function, but a handler may have switched to one that cannot use the inbox's schema. It
/// would be simpler to call `inbox_done` right after `inbox_take`, but then nothing would stop a handler from
/// committing the transaction halfway.
pub(crate) struct Done {
    pub(crate) statements: String,
    pub(crate) columns: String,
}

impl Done {
    /// Calls the function with the handler's role, which costs less than a third of [`as_role`](Self::as_role). If the
    /// role is refused, [`after_refusal`](Self::after_refusal) saves the transaction.
    pub(crate) fn as_handler(schema: &str) -> Self {
        Self {
            statements: "SAVEPOINT inbox_done".to_owned(),
            columns: call_in(schema),
        }
    }

    /// Calls the function with this role. It then restores the handler's, which its deferred triggers need at COMMIT.
    pub(crate) fn as_role(schema: &str, role: &str) -> Self {
        Self {
            statements: format!(
                "SELECT pg_catalog.set_config('inbox_handler.role', pg_catalog.current_setting('role'), true),
                     pg_catalog.set_config('role', {role}, true)"
            ),
            columns: format!(
                "{}, pg_catalog.set_config('role', pg_catalog.current_setting('inbox_handler.role'), true)",
                call_in(schema)
            ),
        }
    }

    /// Undoes a refused [`as_handler`](Self::as_handler) first.
    pub(crate) fn after_refusal(mut self) -> Self {
        self.statements.insert_str(0, "ROLLBACK TO inbox_done; ");
        self
    }
}

fn call_in(schema: &str) -> String {
    let call = Call::new("@.inbox_done()", [], |_| Ok(()));
    call.in_schema(schema).sql()
}
