//! SLIs and error budgets, computed from a service's history.
//!
//! The alerts are the multiwindow, multi-burn-rate alerts from "Alerting on SLOs" in Google's Site Reliability Workbook. An alert fires
//! while the burn rate is too high in both a long and a short window; the short one resolves it soon after its cause is gone.

use icefield_api::{ObjectiveStatus, ServiceSlos, Severity};
use icefield_spec::{Millis, Name, Objective, Service, ServiceName};

use crate::history::{DAY, History, HistoryError, Points};
use crate::recorder::{ROUTED_ERRORS, ROUTED_REQUESTS, Subject, slow_column};

/// A burn-rate alerting rule.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct BurnRule {
    /// The severity of the alert that this rule raises.
    pub severity: Severity,
    /// The burn rate that both windows must exceed.
    pub rate: f64,
    /// The long window and the short one, in seconds.
    pub windows: [u32; 2],
}

/// Returns the four conditions of an SLO, the most urgent first. Their windows shrink with that of the SLO.
pub fn burn_rules(objective: &Objective) -> [BurnRule; 4] {
    const HOUR: u64 = 3_600;
    let usual = [
        (Severity::Page, 14.4, HOUR),
        (Severity::Page, 6.0, 6 * HOUR),
        (Severity::Ticket, 3.0, 24 * HOUR),
        (Severity::Ticket, 1.0, 72 * HOUR),
    ];
    usual.map(|(severity, rate, long)| {
        let long = (long * objective.window.get() / Objective::MAX_WINDOW.get()) as u32;
        BurnRule { severity, rate, windows: [long, (long / 12).max(1)] }
    })
}

/// The history of one service.
#[derive(Debug, Default)]
pub struct ServiceHistory {
    fine: Points,
    coarse: Points,
}

impl ServiceHistory {
    /// Reads what the SLOs of a service need, and at least the `seconds` before `now`.
    pub fn read(
        history: &History,
        (name, service): (&ServiceName, &Service),
        seconds: u32,
        now: u32,
    ) -> Result<Self, HistoryError> {
        let windows = service.objectives.values().map(|objective| (objective.window.get() / 1_000) as u32);
        let seconds = windows.fold(seconds, u32::max);
        let subject = Subject::Service(name).key();
        let coarse = if seconds > DAY { history.read(&subject, seconds, now)? } else { Points::default() };
        Ok(Self { fine: history.read(&subject, seconds.min(DAY), now)?, coarse })
    }

    fn points(&self, seconds: u32) -> &Points {
        if seconds <= DAY { &self.fine } else { &self.coarse }
    }

    fn over(&self, column: &str, seconds: u32) -> Option<f64> {
        self.points(seconds).over_last(column, seconds)
    }

    /// Returns the fraction of the requests that have failed, or were slower than `limit`.
    pub fn bad_requests(&self, limit: Option<Millis>, seconds: u32) -> Option<f64> {
        let requests = self.over("requests_total", seconds).filter(|requests| *requests > 0.0)?;
        let slow = limit.and_then(|limit| self.over(&slow_column(limit), seconds));
        Some(((self.over("errors_total", seconds).unwrap_or(0.0) + slow.unwrap_or(0.0)) / requests).min(1.0))
    }

    /// Returns the fraction of the requests through gateways that have failed.
    fn bad_routed_requests(&self, seconds: u32) -> Option<f64> {
        let requests = self.over(ROUTED_REQUESTS, seconds).filter(|requests| *requests > 0.0)?;
        Some((self.over(ROUTED_ERRORS, seconds).unwrap_or(0.0) / requests).min(1.0))
    }

    /// Returns the error ratio of a window: the worse of the service's own and the gateways'. A service that is down counts no requests, so
    /// its downtime is added by duration.
    fn error_ratio(&self, objective: &Objective, seconds: u32) -> Option<f64> {
        let down = self.over("down_total", seconds).map(|down| (down / f64::from(seconds)).min(1.0));
        let requests = self.bad_requests(objective.latency, seconds);
        let own = down.or(requests).map(|_| 1.0 - (1.0 - down.unwrap_or(0.0)) * (1.0 - requests.unwrap_or(0.0)));
        own.into_iter().chain(self.bad_routed_requests(seconds)).reduce(f64::max)
    }

    /// Returns the state of an SLO.
    pub fn evaluate(&self, name: &Name, objective: &Objective) -> ObjectiveStatus {
        let rate = |seconds| self.error_ratio(objective, seconds).unwrap_or(0.0) / objective.budget();
        let window = (objective.window.get() / 1_000) as u32;
        let rules = burn_rules(objective);
        let raised = rules.iter().find(|rule| rule.windows.iter().all(|seconds| rate(*seconds) > rule.rate));
        let budget_left = 1.0 - rate(window);
        let burn_rate = rate(raised.unwrap_or(&rules[0]).windows[0]);
        let exhausted_in = (budget_left > 0.0 && burn_rate > 1.0)
            .then(|| Millis::new((objective.window.get() as f64 * budget_left / burn_rate) as u64));
        let good = self.error_ratio(objective, window).map(|bad| 1.0 - bad);
        ObjectiveStatus {
            name: name.clone(),
            declared: *objective,
            good,
            budget_left,
            burn_rate,
            exhausted_in,
            alert: raised.map(|rule| rule.severity),
        }
    }

    /// Returns the alert of an SLO that was stored last; see [`alert_column`].
    pub fn last_alert(&self, objective: &Name) -> Option<Severity> {
        let stored =
            self.fine.columns.get(&alert_column(objective, None).0)?.iter().rev().find(|value| !value.is_nan())?;
        [Severity::Ticket, Severity::Page]
            .into_iter()
            .find(|severity| alert_column(objective, Some(*severity)).1 == *stored)
    }

    /// Returns the SLIs over the last `seconds`, and the state of each SLO.
    pub fn slos(&self, (name, service): (&ServiceName, &Service), seconds: u32) -> ServiceSlos {
        let points = self.points(seconds);
        let from = points.times.last().map_or(0, |(time, covered)| (time + covered).saturating_sub(seconds));
        let rows = points.times.iter().zip(points.columns.get("down_total").into_iter().flatten());
        let rows = rows.filter(|((time, covered), down)| time + covered > from && !down.is_nan());
        let observed: f64 = rows.map(|((_, covered), _)| f64::from(*covered)).sum();
        let starts = self.over("starts_total", seconds);
        let requests = self.over("requests_total", seconds);
        // Otherwise a misspelt histogram would look like an error-free service.
        let is_blind =
            requests.is_none() && observed > 0.0 && (service.deadline.is_some() || !service.objectives.is_empty());
        let problem = if is_blind {
            service.metrics.as_ref().map(|metrics| {
                let histograms = metrics.request_metrics().join(" or ");
                format!("no requests recorded for {name} yet: its metrics have no histogram {histograms}").into()
            })
        } else {
            None
        };
        let [in_time, indeterminate] = match service.deadline {
            Some(deadline) if service.deadline_from.is_some() => {
                crate::deadline::columns(deadline).map(|column| self.share_of_requests(&column, None, seconds))
            }
            Some(deadline) => {
                let late = self.share_of_requests(&slow_column(deadline), Some("errors_total"), seconds);
                [late.map(|late| 1.0 - late), None]
            }
            None => [None; 2],
        };
        ServiceSlos {
            service: name.clone(),
            availability: self.over("down_total", seconds).map(|down| 1.0 - down / observed),
            starts: starts.unwrap_or(0.0) as u64,
            start_seconds: self.over("start_seconds_total", seconds).zip(starts).map(|(sum, starts)| sum / starts),
            slowest_start_seconds: self.over("start_seconds_max", seconds),
            requests: requests.or_else(|| self.over(ROUTED_REQUESTS, seconds)),
            errors: self
                .bad_requests(None, seconds)
                .into_iter()
                .chain(self.bad_routed_requests(seconds))
                .reduce(f64::max),
            deadline: service.deadline,
            in_time,
            indeterminate,
            jitter_seconds: self.over("jitter", seconds),
            problem,
            objectives: service.objectives.iter().map(|(name, objective)| self.evaluate(name, objective)).collect(),
        }
    }

    /// Returns the fraction of the requests that `column` and `more` count together. Those from before the first value of `column`, and so
    /// from before its deadline was declared, do not count.
    fn share_of_requests(&self, column: &str, more: Option<&str>, seconds: u32) -> Option<f64> {
        let points = self.points(seconds);
        let first = points.columns.get(column)?.iter().position(|value| !value.is_nan())?;
        let (last, covered) = points.times.last()?;
        let seconds = seconds.min(last + covered - points.times[first].0);
        let total = |column: &str| points.over_last(column, seconds);
        let requests = total("requests_total").filter(|requests| *requests > 0.0)?;
        Some(((more.map_or(Some(0.0), total)? + total(column)?) / requests).min(1.0))
    }
}

/// Returns the column and the value with which an alert is stored. The next leader goes on from there, and does not raise it again.
pub fn alert_column(objective: &Name, alert: Option<Severity>) -> (String, f32) {
    (format!("alert_{objective}_max"), alert.map_or(0.0, |severity| f32::from(severity as u8 + 1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checkout() -> Objective {
        Objective {
            inherited: false,
            objective: 99.9.try_into().unwrap(),
            latency: Some(Millis::new(300)),
            window: Objective::MAX_WINDOW,
        }
    }

    /// Returns four days with 1,000 requests a minute. `minute` gives the errors, the slow requests and the seconds of outage, by
    /// the minutes before the end.
    fn history(minute: impl Fn(u32) -> [f32; 3]) -> ServiceHistory {
        let rows = (0..5_760).map(|at| {
            let [errors, slow, down] = minute(5_759 - at);
            let values = [
                ("requests_total", 1_000.0),
                ("errors_total", errors),
                ("slower_300ms_total", slow),
                ("down_total", down),
            ];
            Points::one((at * 60, 60), values.map(|(name, value)| (name.to_owned(), value)))
        });
        let fine = Points::union(&rows.collect::<Vec<_>>());
        ServiceHistory { coarse: fine.downsample(1_800), fine }
    }

    fn alert(minute: impl Fn(u32) -> [f32; 3]) -> Option<Severity> {
        history(minute).evaluate(&"checkout".parse().unwrap(), &checkout()).alert
    }

    #[test]
    fn thirty_days_have_the_windows_of_the_workbook() {
        let windows = burn_rules(&checkout()).map(|rule| rule.windows.map(|seconds| seconds / 60));
        assert_eq!(windows, [[60, 5], [360, 30], [1_440, 120], [4_320, 360]]);
    }

    #[test]
    fn a_fast_burn_pages_a_slow_one_opens_a_ticket_and_a_past_one_does_neither() {
        let during = |minutes: std::ops::Range<u32>, bad: [f32; 3]| {
            move |ago| if minutes.contains(&ago) { bad } else { [0.0; 3] }
        };
        assert_eq!(alert(during(0..10, [100.0, 0.0, 0.0])), Some(Severity::Page));
        assert_eq!(alert(during(0..10, [0.0, 100.0, 0.0])), Some(Severity::Page));
        assert_eq!(alert(during(0..1, [0.0, 0.0, 60.0])), Some(Severity::Page));
        assert_eq!(alert(during(0..1, [100.0, 0.0, 0.0])), None, "a short spike");
        assert_eq!(alert(during(6..16, [100.0, 0.0, 0.0])), None, "it is over");
        assert_eq!(alert(during(0..400, [7.0, 0.0, 0.0])), Some(Severity::Page));
        assert_eq!(alert(|_| [1.0, 0.5, 0.0]), Some(Severity::Ticket));
        assert_eq!(alert(|_| [0.5, 0.0, 0.0]), None);
    }

    #[test]
    fn half_the_allowed_errors_leave_half_the_budget() {
        let status = history(|_| [0.5, 0.0, 0.0]).evaluate(&"checkout".parse().unwrap(), &checkout());
        assert!((status.budget_left - 0.5).abs() < 1e-6 && (status.burn_rate - 0.5).abs() < 1e-6, "{status:?}");
        assert_eq!(ServiceHistory::default().evaluate(&status.name, &checkout()).good, None);
    }
}
