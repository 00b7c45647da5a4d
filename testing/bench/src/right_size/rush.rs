//! The third day of `examples/rush`, with and without learning.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use icefield_api::TimeSeries;
use serde::Serialize;

use crate::dev_cluster::DevCluster;
use crate::{Common, Failure};

/// The seconds of the example's day.
const DAY: u32 = 120;
/// The requests a second that one of its replicas can answer.
const CAPACITY: f32 = 10.0;
/// The services, each with the title of its chart.
const SERVICES: [(&str, &str); 2] = [("plain", "Reactive autoscaling"), ("web", "auto(), after two days")];

/// The last day of one service.
#[derive(Debug, Serialize)]
pub(super) struct RushDay {
    service: &'static str,
    requests: f32,
    refused: f32,
    /// The mean number of replicas, including those that start.
    replicas: f32,
}

pub(super) async fn measure(common: &Common, chart: &Path) -> Result<Vec<RushDay>, Failure> {
    let cluster = DevCluster::start(common, "rush")?;
    tokio::time::sleep(Duration::from_secs((3 * DAY + 5).into())).await;
    let mut svg = String::from(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 800 440" font-family="sans-serif" font-size="13">
<rect width="800" height="440" fill="#fff"/>
"##,
    );
    let mut days = Vec::new();
    for ((service, title), top) in SERVICES.into_iter().zip([0, 205]) {
        let series = cluster
            .client
            .service_series(&service.parse()?, icefield_spec::Millis::new(u64::from(DAY) * 1_000))
            .await?;
        let [requests, refused, replicas] =
            ["requests_rate", "errors_rate", "desired"].map(|name| column(&series, name).iter().sum::<f32>().round());
        let day = RushDay {
            service,
            requests,
            refused,
            replicas: (10.0 * replicas / series.times.len() as f32).round() / 10.0,
        };
        draw(
            &mut svg,
            &series,
            top,
            &format!("{title}: {refused} of {requests} requests refused, {} replicas on average", day.replicas),
        )?;
        days.push(day);
    }
    svg.push_str(r##"<text x="50" y="430"><tspan fill="#3b82c4">■ capacity of the healthy replicas</tspan><tspan dx="20">— requests a second</tspan><tspan dx="20" fill="#d33">■ refused</tspan></text>
</svg>
"##);
    std::fs::write(chart, svg)?;
    Ok(days)
}

fn column(series: &TimeSeries, name: &str) -> Vec<f32> {
    series.values.get(name).into_iter().flatten().map(|value| value.unwrap_or(0.0)).collect()
}

/// Adds the chart of one service, `top` units below the upper edge.
fn draw(svg: &mut String, series: &TimeSeries, top: u32, title: &str) -> std::fmt::Result {
    let x = |at: usize| 50.0 + 730.0 * at as f32 / DAY as f32;
    let y = |rate: f32| 180.0 - rate.min(120.0) * 1.25;
    let steps = |name: &str, factor: f32| {
        let values = column(series, name).into_iter().enumerate();
        values.map(|(at, value)| format!("V{:.0}H{:.0}", y(value * factor), x(at + 1))).collect::<String>()
    };
    writeln!(svg, r#"<g transform="translate(0 {top})"><text x="50" y="20" font-weight="bold">{title}</text>"#)?;
    for rate in [0.0, 40.0, 80.0, 120.0] {
        writeln!(
            svg,
            r##"<path d="M50 {0}H780" stroke="#ddd"/><text x="42" y="{0}" dy="4" text-anchor="end">{rate}</text>"##,
            y(rate)
        )?;
    }
    for second in (0..=DAY as usize).step_by(30) {
        writeln!(svg, r#"<text x="{}" y="196" text-anchor="middle">{second} s</text>"#, x(second))?;
    }
    writeln!(svg, r##"<path d="M50 180{}V180" fill="#3b82c4" fill-opacity=".35"/>"##, steps("healthy", CAPACITY))?;
    writeln!(svg, r##"<path d="M50 180{}V180" fill="#d33"/>"##, steps("errors_rate", 1.0))?;
    writeln!(svg, r##"<path d="M50 180{}" fill="none" stroke="#000"/></g>"##, steps("requests_rate", 1.0))
}
