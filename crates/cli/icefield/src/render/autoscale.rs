use icefield_api::{Forecast, ForecastStatus, Replay, ScalingRule};
use icefield_command::paint::style;

use super::slo::seconds;
use super::table::Table;
use super::{count, time};

/// The chart height in rows.
const CHART_HEIGHT: u32 = 10;

/// Returns the state of a service's autoscaler, its chart, and the changes to come.
pub(crate) fn forecast(forecast: &Forecast) -> String {
    let Forecast { service, autoscale, replicas, policy, start, judged, too_high, .. } = forecast;
    let [min, max] = autoscale.bounds();
    let need = forecast.need.map(|need| format!("; its load needs {need:.1}")).unwrap_or_default();
    let proposed = forecast.proposed.map(|proposed| format!("; proposed: {proposed}")).unwrap_or_default();
    let mut text = format!("{service} has {} ({min} to {max}){need}{proposed}\n", count((*replicas).into(), "replica"));
    text.extend(forecast.blocker.map(|blocker| format!("{} {blocker}\n", style("!").yellow())));
    let forecasts = match forecast.forecasts {
        ForecastStatus::Used => format!("scale up early, for a startup time of {start}"),
        ForecastStatus::Off => "disabled by learn = False".into(),
        ForecastStatus::NoPattern => "none, until two days show a similar pattern".into(),
        ForecastStatus::QuickStart => "not needed: replicas start faster than the load is measured".into(),
        ForecastStatus::Inaccurate => "suspended until they are accurate again".into(),
    };
    let errors = if *judged > 0 { format!("; {too_high} of {judged} were too high") } else { String::new() };
    text += &format!("\n{}\npolicy     {policy}\nforecasts  {forecasts}{errors}\n", chart(forecast));
    for (at, (when, replicas)) in forecast.changes.iter().enumerate() {
        let title = if at == 0 { "next" } else { "" };
        text += &format!("{title:<10} {}  {}\n", time(*when, "%H:%M:%S"), count((*replicas).into(), "replica"));
    }
    text
}

/// Plots the past day and the next day's forecast, rounding values to the nearest row.
fn chart(Forecast { past, expected, autoscale, .. }: &Forecast) -> String {
    let values = past
        .iter()
        .flat_map(|part| [part.need, part.healthy])
        .flatten()
        .chain(expected.iter().map(|part| part.band[1]));
    let highest = values.fold(1.0, f32::max).min(2.0 * autoscale.max as f32).ceil() as u32;
    let unit = highest.div_ceil(CHART_HEIGHT).max(1);
    let mut text = String::new();
    for level in (1..=highest.div_ceil(unit)).rev().map(|line| line * unit) {
        let reaches = |value: f32| value >= level as f32 - unit as f32 / 2.0;
        let before = past.iter().map(|part| match [part.need, part.healthy].map(|value| value.is_some_and(reaches)) {
            [true, false] => style("▒").red(),
            [true, true] => style("█"),
            [false, true] => style("·"),
            [false, false] => style(" "),
        });
        let after = expected.iter().map(|part| match part.band.map(reaches) {
            [true, _] => style("█").cyan(),
            [false, true] => style("░").cyan(),
            [false, false] => style(" "),
        });
        let cells = before.chain([style("│").dim()]).chain(after).map(|cell| cell.to_string());
        text += &format!("{level:>5} {}\n", cells.collect::<String>().trim_end());
    }
    let first = past.first().map(|part| time(part.at, "%a %H:%M:%S")).unwrap_or_default();
    let width = past.len().saturating_sub(1);
    let last = expected.last().map(|part| time(part.at, "%a %H:%M:%S")).unwrap_or_default();
    let axis = format!("      {first:<width$}now{last:>width$}");
    let key = "      █ needed  ▒ shortfall  · spare  ░ forecast range";
    format!("{text}{}\n{}\n", style(axis.trim_end()).dim(), style(key).dim())
}

/// Renders each policy's backtest results, and the config for the best one.
pub(crate) fn replay(replay: &Replay) -> String {
    let Replay { service, autoscale, fixed, measured, start, budget, outcomes, proposed, .. } = replay;
    if measured.get() == 0 {
        return format!("The load of {service} has not been measured yet.\n");
    }
    let percent = |share: f64| format!("{}%", (share * 1e4).ceil() / 100.0);
    let mut table = Table::new(["RULE", "REPLICAS", "UNUSED", "LOST", "CHANGES", "OBJECTIVE"]);
    for outcome in outcomes {
        table.row([
            outcome.rule.name().into(),
            format!("{:.1}", outcome.replicas),
            format!("{:.0}%", outcome.unused * 100.0),
            percent(outcome.lost),
            outcome.changes.to_string(),
            if outcome.lost <= *budget { style("met").green() } else { style("missed").red() }.to_string(),
        ]);
    }
    let length = seconds(measured.duration().as_secs_f64());
    let title = format!(
        "{length} of {service}, which starts in {start} and may lose {}% of its demand",
        (budget * 1e8).round() / 1e6
    );
    let [min, max] = autoscale.bounds();
    let advice = match proposed {
        _ if *measured < autoscale.day => "Less than a day was measured, which is too little for a proposal.".into(),
        ScalingRule::Icefield => {
            format!("Proposed: replicas = auto(min = {min}, max = {max}, …)")
        }
        ScalingRule::Hpa => {
            format!("Proposed: replicas = auto(min = {min}, max = {max}, learn = False, …)")
        }
        _ => format!("Proposed: replicas = {fixed}"),
    };
    format!("{}\n{}\n{advice}\n", style(title).dim(), table.render())
}
