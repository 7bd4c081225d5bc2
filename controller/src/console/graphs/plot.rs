//! Draws one graph as SVG, with a table of its figures that is also its legend and its text for screen readers.
//!
//! Only the lines are stretched to the page's width. The labels are placed in percent, so they keep their size on a phone.

use std::fmt::Write;

use api::{
    proto::{Series, Stats},
    stats::label,
};
use maud::{Markup, html};

use super::axes;

/// The height of the lines' own coordinates: finer than any screen shows it.
const HEIGHT: f64 = 1000.0;
/// A limit is drawn once the use has reached this part of it. A far higher one would flatten the lines.
const LIMIT_IN_SIGHT: f64 = 0.2;

/// Draws those of the metrics that were measured; nothing if none was.
pub(super) fn figure(stats: &Stats, title: &str, metrics: &[&str]) -> Markup {
    let find = |metric: &&str| stats.series.iter().find(|series| series.metric == *metric);
    let lines: Vec<(&Series, _)> =
        metrics.iter().filter_map(find).map(|series| (series, stats.steps(series))).collect();
    let Some((first, steps)) = lines.first() else { return html! {} };
    let highest = lines.iter().flat_map(|(series, _)| &series.means).copied().fold(0.0, f64::max);
    let mut limits: Vec<f64> = lines.iter().filter_map(|(series, _)| series.limit).collect();
    limits.dedup();
    let limits_text = limits.iter().map(|limit| first.text(Some(*limit))).collect::<Vec<_>>().join(" and ");
    limits.retain(|limit| highest >= limit * LIMIT_IN_SIGHT);
    let top = axes::top(first, limits.iter().copied().fold(highest, f64::max));
    let height = |value: f64| format!("{:.1}%", 100.0 - value / top * 100.0);
    let across =
        |millis: u64| (millis - stats.from_millis) as f64 / (stats.to_millis - stats.from_millis) as f64 * 100.0;
    html! { figure.graph data-from=(stats.from_millis) data-step=(stats.step_millis) data-steps=(steps.len()) {
        figcaption { (title) @if !limits_text.is_empty() { span.faint { " at most " (limits_text) } } }
        svg.plot role="img" tabindex="0" aria-label={ (title) " in the last " (stats.period) ". The arrow keys read its values." } {
            @for value in [0.0, top / 2.0, top] {
                line.grid x2="100%" y1=(height(value)) y2=(height(value)) {}
                text.value x="-6" y=(height(value)) { (first.text(Some(value))) }
            }
            @for (millis, text) in axes::times(stats) {
                @let x = format!("{:.1}%", across(millis));
                line.grid x1=(x) x2=(x) y2="100%" {}
                text.time x=(x) y="100%" dy="16" { (text) }
            }
            @for limit in limits { line.limit x2="100%" y1=(height(limit)) y2=(height(limit)) {} }
            svg viewBox={ "0 0 " (steps.len()) " " (HEIGHT) } preserveAspectRatio="none" {
                @for (number, (_, steps)) in lines.iter().enumerate().rev() { path.{ "line-" (number) } d=(path(steps, top)) {} }
            }
            line.cursor y2="100%" {}
        }
        table {
            thead { tr { td {} th.number.when scope="col" { "Now" } th.number scope="col" { "Mean" } th.number scope="col" { "Peak" } } }
            tbody { @for (number, (series, steps)) in lines.iter().enumerate() { tr {
                th scope="row" { svg.key aria-hidden="true" { path.{ "line-" (number) } d="M1 5H19" {} } (label(&series.metric)) }
                td.number data-values=(readings(series, steps)) { (series.text(series.now)) }
                td.number { (series.text(series.mean())) }
                td.number { (series.text(series.peak())) }
            } } }
        }
    } }
}

/// Returns the line through the middles of the steps. It breaks where nothing was measured, and a lone step is a dot.
fn path(steps: &[Option<f64>], top: f64) -> String {
    let (mut path, mut is_drawing) = (String::new(), false);
    for (x, step) in steps.iter().enumerate() {
        if let Some(value) = step {
            let y = (HEIGHT - value / top * HEIGHT).round() as i64;
            let _ = if is_drawing { write!(path, "L{x}.5 {y}") } else { write!(path, "M{x}.5 {y}h0") };
        }
        is_drawing = step.is_some();
    }
    path
}

/// Writes each step's value for the script, which shows the one under the pointer.
fn readings(series: &Series, steps: &[Option<f64>]) -> String {
    steps.iter().map(|step| step.map(|_| series.text(*step)).unwrap_or_default()).collect::<Vec<_>>().join("|")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_breaks_the_line() {
        assert_eq!(path(&[Some(0.0), Some(5.0), None, Some(10.0)], 10.0), "M0.5 1000h0L1.5 500M3.5 0h0");
    }
}
