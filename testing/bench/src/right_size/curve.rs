//! Draws nodes against overload.

use std::fmt::{self, Write as _};

use super::planetlab::{Point, Results};

const COLOURS: [&str; 3] = ["#3b82c4", "#d33", "#e08a00"];
/// The ends of the logarithmic axis, as powers of ten of a percentage. Points beyond them are drawn on its edge.
const EXPONENTS: [i32; 2] = [-3, 1];

/// Returns the curves as SVG. Icefield's points are labelled with their targets.
pub(super) fn draw(results: &Results) -> Result<String, fmt::Error> {
    let nodes = || results.curves.values().flatten().map(|point| point.nodes);
    let left = (nodes().fold(f64::MAX, f64::min) / 5.0).floor() * 5.0;
    let right = (nodes().fold(0.0, f64::max) / 5.0).floor() * 5.0 + 5.0;
    let x = |nodes: f64| (70.0 + 690.0 * (nodes - left) / (right - left)).round();
    let [low, high] = EXPONENTS.map(f64::from);
    let y = |percent: f64| (360.0 - 320.0 * (percent.log10().clamp(low, high) - low) / (high - low)).round();
    let mut svg = String::from(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 800 410" font-family="sans-serif" font-size="13">
<rect width="800" height="410" fill="#fff"/>
<text x="70" y="22" font-weight="bold">Node time overloaded</text><text x="415" y="402" text-anchor="middle">nodes</text>
"##,
    );
    for percent in (EXPONENTS[0]..=EXPONENTS[1]).map(|exponent| 10_f64.powi(exponent)) {
        let y = y(percent);
        writeln!(svg, r##"<path d="M70 {y}H760" stroke="#ddd"/>"##)?;
        writeln!(svg, r#"<text x="64" y="{}" text-anchor="end">{percent} %</text>"#, y + 4.0)?;
    }
    for nodes in (left as u32..=right as u32).step_by(5) {
        writeln!(svg, r#"<text x="{}" y="382" text-anchor="middle">{nodes}</text>"#, x(nodes.into()))?;
    }
    for (((rule, points), colour), row) in results.curves.iter().zip(COLOURS).zip(0..) {
        let position = |point: &Point| format!("{},{}", x(point.nodes), y(point.overloaded_percent));
        let line = Vec::from_iter(points.iter().map(position)).join(" ");
        writeln!(svg, r#"<g fill="{colour}"><text x="650" y="{}">● {rule}</text>"#, 60 + 18 * row)?;
        writeln!(svg, r#"<polyline points="{line}" fill="none" stroke="{colour}" stroke-width="2"/>"#)?;
        for point in points {
            let place = format!("translate({})", position(point));
            let label = match *rule {
                "Icefield" => format!(r#"<text x="-6" y="14" text-anchor="end">{} %</text>"#, point.setting),
                _ => String::new(),
            };
            writeln!(svg, r#"<g transform="{place}"><circle r="3"/>{label}</g>"#)?;
        }
        svg.push_str("</g>\n");
    }
    Ok(svg + "</svg>\n")
}
