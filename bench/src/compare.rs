//! Measures the inbox against something else.

use crate::server::Server;

/// Measures one side once, in the unit of the comparison.
pub(crate) type Side<'a> = &'a mut dyn FnMut() -> anyhow::Result<f64>;

/// A row of the result.
pub(crate) struct Comparison<'a> {
    pub(crate) inbox: &'a str,
    pub(crate) other: &'a str,
    /// The number of connections.
    pub(crate) clients: u32,
    /// `/s` for messages a second, or `ms`.
    pub(crate) unit: &'a str,
}

pub(crate) const HEADER: &str = "
| call | compared with | clients | inbox | other | ratio |
|---|---|--:|--:|--:|---|
";

impl Comparison<'_> {
    /// Measures both sides in turns. The median of the ratios counts.
    pub(crate) fn run(&self, server: &Server, sides: [Side<'_>; 2]) -> anyhow::Result<String> {
        let [ours, others] = &mut take_turns(server, sides)?;
        let is_time = self.unit == "ms";
        let each = ours.iter().zip(&*others);
        let ratio = |(a, b): (&f64, &f64)| if is_time { b / a } else { a / b };
        let mut ratios: Vec<f64> = each.map(ratio).collect();
        let [smallest, ratio, largest] = [0.0, 0.5, 1.0].map(|part| quantile(&mut ratios, part));
        let [ours, others] = [ours, others].map(|figures| quantile(figures, 0.5));

        let Self {
            inbox,
            other,
            clients,
            unit,
        } = self;
        Ok(format!(
            "| {inbox} | {other} | {clients} | {ours:.0} {unit} | {others:.0} {unit} \
             | {ratio:.2} ({smallest:.2} to {largest:.2}) |\n"
        ))
    }
}

/// Measures all sides in each round, and every other round backwards. So a machine that is slow for a while does not favour a side, nor does
/// the work that each one leaves to its server.
pub(crate) fn take_turns<const SIDES: usize>(
    server: &Server,
    sides: [Side<'_>; SIDES],
) -> anyhow::Result<[Vec<f64>; SIDES]> {
    let mut figures = turns(server.rounds, SIDES, |side| sides[side]())?;
    Ok(std::array::from_fn(|side| {
        std::mem::take(&mut figures[side])
    }))
}

/// Does the same for sides that have numbers. Returns the figures by side and round.
pub(crate) fn turns<T>(
    rounds: usize,
    sides: usize,
    mut measure: impl FnMut(usize) -> anyhow::Result<T>,
) -> anyhow::Result<Vec<Vec<T>>> {
    let mut figures = Vec::new();
    // The first measurement warms up caches and does not count.
    for side in 0..sides {
        measure(side)?;
        figures.push(Vec::new());
    }
    for round in 0..rounds {
        for turn in 0..sides {
            let side = [turn, sides - 1 - turn][round % 2];
            figures[side].push(measure(side)?);
        }
    }
    Ok(figures)
}

/// Divides the figures of two sides round by round, and returns the median.
pub(crate) fn median_ratio(ours: &[f64], others: &[f64]) -> f64 {
    let mut ratios: Vec<_> = ours.iter().zip(others).map(|(a, b)| a / b).collect();
    quantile(&mut ratios, 0.5)
}

/// Returns the value that this part of all values does not exceed. There must be at least one.
pub(crate) fn quantile(values: &mut [f64], part: f64) -> f64 {
    values.sort_by(f64::total_cmp);
    values[((values.len() - 1) as f64 * part).round() as usize]
}
