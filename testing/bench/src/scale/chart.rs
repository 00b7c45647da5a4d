//! Plots the servers' cost against the size of the fleet.

use std::fmt::{self, Write as _};

use super::{FleetResult, NEW_LEADER, PLACE};

/// The title of a panel, and the value that it shows.
type Panel = (&'static str, fn(&FleetResult) -> f64);

const PANELS: [Panel; 4] = [
    ("Leader at rest: CPU (% of a core)", |fleet| fleet.rest.cpu_percent[0]),
    ("Leader at rest: memory (MiB)", |fleet| fleet.rest.resident_mib[0] as f64),
    ("Placing all replicas (s)", |fleet| fleet.seconds(PLACE)),
    ("A new leader knows the fleet (s)", |fleet| fleet.seconds(NEW_LEADER)),
];

const LEGEND: &str =
    r##"<tspan dx="20" fill="#1565c0">● this build</tspan><tspan dx="20" fill="#888">● baseline</tspan>"##;

/// Returns an SVG image with linear axes that start at zero.
pub(super) fn draw(fleets: &[FleetResult], baseline: &[FleetResult]) -> Result<String, fmt::Error> {
    let all = || fleets.iter().chain(baseline);
    let largest = all().map(|fleet| f64::from(fleet.agents)).fold(1.0, f64::max);
    let x = |fleet: &FleetResult| (30.0 + 330.0 * f64::from(fleet.agents) / largest).round();
    let mut svg = String::from(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 800 520" font-family="sans-serif" font-size="13">
<rect width="800" height="520" fill="#fff"/>
"##,
    );
    let legend = if baseline.is_empty() { "" } else { LEGEND };
    writeln!(svg, r#"<text x="400" y="508" text-anchor="middle">thousands of nodes{legend}</text>"#)?;
    for ((title, value), at) in PANELS.into_iter().zip(0..) {
        let highest = all().map(value).fold(f64::MIN_POSITIVE, f64::max);
        let y = |fleet: &FleetResult| (210.0 - 155.0 * value(fleet) / highest).round();
        writeln!(svg, r#"<g transform="translate({},{})">"#, at % 2 * 400, at / 2 * 245)?;
        writeln!(svg, r#"<text x="30" y="24" font-weight="bold">{title}</text>"#)?;
        svg.push_str("<path d=\"M30 40V210H370\" fill=\"none\" stroke=\"#bbb\"/>\n");
        for fleet in fleets {
            let thousands = f64::from(fleet.agents) / 1e3;
            writeln!(svg, r#"<text x="{}" y="228" text-anchor="middle">{thousands}</text>"#, x(fleet))?;
        }
        // The labels of the two lines go to opposite sides.
        for (results, colour, [dx, dy]) in [(baseline, "#888", [-4, -8]), (fleets, "#1565c0", [16, 12])] {
            let line = Vec::from_iter(results.iter().map(|fleet| format!("{},{}", x(fleet), y(fleet)))).join(" ");
            writeln!(svg, r#"<polyline points="{line}" fill="none" stroke="{colour}" stroke-width="2"/>"#)?;
            for fleet in results {
                let label = format!(r#"<text x="{dx}" y="{dy}" text-anchor="middle">{:.0}</text>"#, value(fleet));
                let place = format!("translate({},{})", x(fleet), y(fleet));
                writeln!(svg, r#"<g transform="{place}" fill="{colour}"><circle r="3"/>{label}</g>"#)?;
            }
        }
        svg.push_str("</g>\n");
    }
    Ok(svg + "</svg>\n")
}
