//! Runs a history on two installations, and compares their answers, the settings of their sessions, and their views.

use anyhow::Result;
use tokio_postgres::Config;

use crate::{
    generate::traffic::SESSIONS,
    history::{Call, History, Step},
    judge::{Verdict, require},
    world::{End, Line, World},
};

/// The public views that do not describe the installation itself.
const VIEWS: [&str; 5] = [
    "inbox_messages",
    "inbox_dead_letters",
    "inbox_sequences",
    "inbox_claims",
    "inbox_consumers",
];

/// Two databases with different installations of the inbox.
pub struct Pair {
    /// The databases.
    pub worlds: [World; 2],
    /// The views, with the columns that both installations have. A later version may add some.
    views: Vec<(&'static str, Vec<String>)>,
}

impl Pair {
    /// Opens the sessions. Both databases have an inbox and `setup.sql`.
    pub async fn open(one: Config, other: Config) -> Result<Self> {
        let mut worlds = [
            World::open(one, SESSIONS).await?,
            World::open(other, SESSIONS).await?,
        ];
        let mut views = Vec::new();
        for view in VIEWS {
            let mut columns = worlds[0].columns(view).await?;
            let others = worlds[1].columns(view).await?;
            columns.retain(|it| others.contains(it));
            if !columns.is_empty() {
                views.push((view, columns));
            }
        }
        for world in &mut worlds {
            world.watches_settings = true;
        }
        Ok(Self { worlds, views })
    }

    /// Runs a history on both, and returns the first difference.
    pub async fn examine(&mut self, history: &History) -> Result<Verdict> {
        let history = &with_filters(history);
        let run = async |world: &mut World| {
            world.reset().await?;
            world.run(history).await?;
            let mut rows = Vec::new();
            for (view, columns) in &self.views {
                rows.extend(world.rows(view, columns).await?);
            }
            anyhow::Ok((rows, world.check().await?))
        };
        let [one, other] = &mut self.worlds;
        let (first, second) = tokio::try_join!(run(one), run(other))?;
        let contradictions = [first.1, second.1].concat();
        Ok(compare_lines(one.lines(), other.lines())
            .and_then(|()| compare("different views", &first.0, &second.0))
            .and_then(|()| {
                require(
                    contradictions.is_empty(),
                    "inbox_check() is not empty",
                    || contradictions.join(", "),
                )
            }))
    }
}

/// Only the extension has a filter. Writing it would cost a call of housekeeping, so the extension would pack one call later.
fn with_filters(history: &History) -> History {
    let mut steps = History::new();
    for &(session, step) in history {
        if step == Step::Call(Call::Housekeeping) {
            steps.push((session, Step::Call(Call::WriteFilter)));
        }
        steps.push((session, step));
    }
    steps
}

fn compare_lines(one: &[Line], other: &[Line]) -> Verdict {
    for (installation, lines) in [("first", one), ("second", other)] {
        for (number, line) in lines.iter().enumerate() {
            let changed = &line.changed_settings;
            require(changed.is_empty(), "a call changes a setting", || {
                format!("after line {number}, the {installation} installation has {changed:?}")
            })?;
            require(!matches!(line.end, End::Hung), "a call hangs", || {
                format!("line {number} in the {installation} installation")
            })?;
        }
    }
    let answer = |(number, line): (usize, &Line)| match &line.end {
        End::Error { code, .. } => format!("line {number}: ERROR {code}"),
        end => format!("line {number}: {end:?}"),
    };
    let [one, other] = [one, other].map(|it| Vec::from_iter(it.iter().enumerate().map(answer)));
    compare("different answers", &one, &other)
}

fn compare(rule: &str, one: &[String], other: &[String]) -> Verdict {
    require(one == other, rule, || {
        let same = one.iter().zip(other).take_while(|(a, b)| a == b).count();
        let [one, other] = [one, other].map(|it| it.get(same).map_or("nothing", String::as_str));
        format!("\n  first installation:  {one}\n  second installation: {other}")
    })
}
