//! What happens when a button is pressed.

use axum::http::{Method, StatusCode};
use tokio_postgres::Error;

use crate::{
    actions::{ACTIONS, CLOSE, RETRY, SKIP_GAP},
    close::ask_or_close,
    database::Session,
    filter::Filter,
    gaps::skip_gaps,
    layout::Instead,
    log::Entry,
    outcome::{Outcome, run, summary},
    pause,
    question::{ask, ask_again, take_outdated},
    selection::{Sent, field, ids, select},
    skip::skip_all,
    trials::{Trial, Trials},
};

/// Does what a form asks for, and returns what has happened. Its button has the name of an action.
/// Nothing happens if a page is only opened.
pub(crate) async fn act(
    session: &mut Session,
    trials: &Trials,
    method: Method,
    form: &[(String, String)],
    filter: &Filter,
) -> Result<String, Instead> {
    if method != Method::POST {
        return Ok(String::new());
    }
    let notice = submit(session, trials, form, filter).await?;
    session.renew_time().await?;
    Ok(notice)
}

async fn submit(
    session: &mut Session,
    trials: &Trials,
    form: &[(String, String)],
    filter: &Filter,
) -> Result<String, Instead> {
    if !session.may_act {
        let reason =
            "This console is read-only. Use a role with operator access, without --read-only.";
        return Err(Instead::error(StatusCode::FORBIDDEN, reason));
    }
    let mut switches = ["pause", "resume"].into_iter();
    if let Some(switch) = switches.find(|it| field(form, it).is_some()) {
        return Ok(pause::set(session, switch, filter).await);
    }
    let chosen = ACTIONS
        .iter()
        .find_map(|action| Some((action, field(form, action.name)?)));
    let Some((action, button)) = chosen else {
        let reason = "The form has no action.";
        return Err(Instead::error(StatusCode::BAD_REQUEST, reason));
    };
    let now = session.time.clone();
    let until = field(form, "until").unwrap_or(&now);
    let sent = Sent {
        action,
        button,
        filter,
        form,
        until,
    };
    let selection = select(session, sent).await?;
    if action.name == CLOSE.name {
        let target = selection.targets.first().map_or("", String::as_str);
        return ask_or_close(session, sent, target).await;
    }
    let (found, omission) = (selection.targets.len(), selection.left_out.explanation());
    let shown = sent.shown().unwrap_or(found);
    // `until` misses a few, such as a failure that was not yet committed when the page was made.
    if found > shown {
        return Ok("Nothing was changed, because more match now than the page showed. Check the new number.".to_owned());
    }
    if shown == 0 {
        return Ok(omission.unwrap_or("No message is selected.".to_owned()));
    }
    let report = |mut outcomes: Vec<Outcome>, expected: usize| {
        outcomes.resize(expected.max(outcomes.len()), Outcome::Stale);
        let mut sentences = summary(action, outcomes);
        sentences.extend(omission);
        sentences.join(" ")
    };
    if found == 0 {
        return Ok(report(Vec::new(), shown));
    }
    if !action.is_safe() && !sent.is_confirmed() {
        return match ask(session, sent, selection).await? {
            Some(page) => Err(Instead(StatusCode::OK, page)),
            None => Ok(report(Vec::new(), shown)),
        };
    }
    let mut targets = selection.targets;
    let outdated = take_outdated(session, sent, &mut targets).await?;
    let is_trial = sent.is_trial() && action.name == RETRY.name;
    if is_trial {
        targets = begin_trial(session, trials, sent, targets).await?;
    }
    let ids = ids(&targets);
    let mut entry = Entry::new(session, action.name, filter, &ids);
    let outcomes = if action.skips_messages() {
        skip_all(session, sent, &targets).await?
    } else if action.name == SKIP_GAP.name {
        skip_gaps(session, &targets, &mut entry).await
    } else {
        run(session, action, targets).await?
    };
    if is_trial {
        // A stale message may have been retried by the other half of a double click.
        let results = ids.iter().zip(&outcomes);
        let refused = results.filter(|(_, it)| !matches!(it, Outcome::Done | Outcome::Stale));
        trials.withdraw(until, &Vec::from_iter(refused.map(|(id, _)| *id)));
    } else if sent.is_for_all()
        && !action.is_for_instance()
        && !outcomes.contains(&Outcome::TimedOut)
    {
        trials.end(filter);
    }
    let report = entry.end(report(outcomes, shown - outdated.len()));
    if !outdated.is_empty()
        && let Some(page) = ask_again(session, sent, &outdated, &report).await?
    {
        return Err(Instead(StatusCode::OK, page));
    }
    Ok(report)
}

/// Returns the targets to retry.
async fn begin_trial(
    session: &Session,
    trials: &Trials,
    sent: Sent<'_>,
    targets: Vec<String>,
) -> Result<Vec<String>, Error> {
    Ok(trials.begin(Trial {
        began: session.now,
        page: sent.until.to_owned(),
        filter: sent.filter.clone(),
        messages: session.before_trial(&ids(&targets)).await?,
        targets,
    }))
}
