// Charts of the history, with the events of the same time beside them.

import { call, live, repeat, watch } from "./api.js";
import { card, fill, h } from "./dom.js";
import * as format from "./format.js";

const [HEIGHT, LEFT, TOP, BOTTOM] = [120, 66, 6, 20];
const RANGES = [["10m", "10 minutes"], ["1h", "hour"], ["6h", "6 hours"], ["24h", "24 hours"], ["7d", "7 days"], ["30d", "30 days"]];
const SOURCES = { prometheus: "From Prometheus.", fallback: "From the built-in history: Prometheus is unreachable or has no data." };

/** The charts that a subject may have: a title, a format, and the lines with their columns, labels and tones. */
const CHARTS = [
  ["Requests", format.rate, [["requests_rate", "all", "busy"], ["errors_rate", "failed", "bad"]]],
  ["Latency", format.seconds, [["latency_p50", "median", "busy"], ["latency_p99", "p99", "second"]]],
  ["CPU usage", format.cores, [["cpu", "", "busy"]]],
  ["Memory", format.bytes, [["memory", "", "busy"]]],
  ["Replicas", format.whole, [["desired", "desired", "soft"], ["healthy", "healthy", "good"]]],
  ["Ready nodes", format.whole, [["nodes", "", "good"]]],
  ["Disk", format.percent, [["disk", "", "busy"]]],
  ["Node-to-node latency", format.seconds, [["round_trip", "round trip", "busy"], ["jitter", "jitter", "second"]]],
];

/** Returns a round number that is at least `value`. */
function ceiling(value, isBytes) {
  if (value <= 0) return 1;
  const unit = isBytes ? 1024 ** Math.floor(Math.log2(value) / 10) : 1;
  const power = 10 ** Math.floor(Math.log10(value / unit)) * unit;
  return [1, 2, 3, 4, 6, 8, 10].find((step) => step * power >= value * 0.999) * power;
}

/** Splits a column into runs of points without a gap. */
function runs(times, values) {
  const steps = times.slice(1).map((time, at) => time - times[at]).sort((one, other) => one - other);
  const gap = Math.max((steps[steps.length >> 1] ?? 0) * 3, 30_000);
  const found = [];
  times.forEach((time, at) => {
    if (values[at] == null) return;
    if (!found.length || time - found.at(-1).at(-1)[0] > gap) found.push([]);
    found.at(-1).push([time, values[at]]);
  });
  return found;
}

function chart([title, write, lines], { times, values }, [from, to], marks, width) {
  const all = lines.flatMap(([column]) => values[column]).filter((value) => value != null);
  const [most, least] = [ceiling(Math.max(...all), write === format.bytes), Math.min(...all) < 0 ? -ceiling(-Math.min(...all)) : 0];
  const x = (time) => (LEFT + Math.max((time - from) / (to - from), 0) * (width - LEFT - 2)).toFixed(1);
  const y = (value) => (TOP + ((most - value) / (most - least)) * (HEIGHT - TOP - BOTTOM)).toFixed(1);
  const legend = h("span.row");
  const cursor = h("line.cursor", { y1: TOP, y2: y(least), visibility: "hidden" });
  const show = (at) => {
    const value = (column) => (at == null ? values[column].findLast((one) => one != null) : values[column][at]);
    const entry = ([column, label, tone]) => h(`span.${tone}`, `${label} ${value(column) == null ? "–" : write(value(column))}`);
    fill(legend, at != null && h("time", format.time(times[at])), lines.map(entry));
    Object.entries({ visibility: at == null ? "hidden" : "visible", x1: x(times[at ?? 0]), x2: x(times[at ?? 0]) })
      .forEach(([name, text]) => cursor.setAttribute(name, text));
  };
  const point = ({ offsetX }) => show(times.reduce((best, time, at) => (Math.abs(x(time) - offsetX) < Math.abs(x(times[best]) - offsetX) ? at : best), 0));
  const draw = ([column, , tone], at) => runs(times, values[column]).map((run) => {
    const line = `M${run.map(([time, value]) => `${x(time)},${y(value)}`).join("L")}h0`;
    return [at === 0 && h(`path.area.${tone}`, { d: `${line}V${y(0)}H${x(run[0][0])}z` }), h(`path.line.${tone}`, { d: line })];
  });
  show(null);
  const summary = `${title}: from ${write(Math.min(...all))} to ${write(Math.max(...all))}`;
  return h("figure.chart",
    h("figcaption.row.apart", h("h3", title), legend),
    h("svg", { viewBox: `0 0 ${width} ${HEIGHT}`, role: "img", "aria-label": summary, onpointermove: point, onpointerleave: () => show(null) },
      [least, (least + most) / 2, most].filter((value) => write !== format.whole || Number.isInteger(value)).map((value) => [
        h("line.grid", { x1: LEFT, x2: width, y1: y(value), y2: y(value) }),
        h("text", { x: LEFT - 6, y: y(value), dy: 4, "text-anchor": "end" }, write(value))]),
      marks.map(({ at, message }) => h("line.mark", { x1: x(at), x2: x(at), y1: y(least), y2: Number(y(least)) + 5 }, h("title", message))),
      lines.map(draw),
      cursor,
      h("text", { x: LEFT, y: HEIGHT - 4 }, format.time(from)),
      h("text", { x: width, y: HEIGHT - 4, "text-anchor": "end" }, format.time(to))));
}

/** Creates a list of events, the newest first. */
export const timeline = (events) => events.toReversed().map(({ at, subject, message, by, kind }) =>
  h("li", h("time", format.time(at)),
    h("span", h(kind === "objective" ? "b.warn" : "b", subject), " ", message, by && by !== "local" && h("span.soft", ` · ${by}`))));

/** Creates the charts of the subject in `query`, and beside them the events that `concerns` accepts. */
export function history(signal, query, concerns) {
  const [charts, note] = [h("div.charts"), h("p.legend")];
  const events = h("ol.timeline.scrolls", { tabindex: 0, "aria-label": "Events" });
  const range = h("select", { "aria-label": "Time range", onchange: () => (sessionStorage.setItem("range", range.value), reload()) },
    RANGES.map(([value, text]) => h("option", { value, selected: value === (sessionStorage.getItem("range") ?? "10m") }, `Last ${text}`)));
  let series;
  const render = () => {
    if (!series || charts.querySelector("svg:hover")) return;
    const has = (column) => series.values[column]?.some((value) => value != null);
    const own = Object.keys(series.values).filter((column) => column.startsWith("own.")).slice(0, 16)
      .map((column) => [column.slice(4), column.endsWith("_total") ? format.rate : format.number, [[column, "", "busy"]]]);
    const shown = [...CHARTS, ...own].map(([title, write, lines]) => [title, write, lines.filter(([column]) => has(column))]).filter(([, , lines]) => lines.length);
    // With little history, the available data is stretched to the full width.
    const to = Math.max(series.times.at(-1) ?? 0, Date.now() - 60_000);
    const span = [Math.min(series.times.find((_, at) => Object.values(series.values).some((column) => column[at] != null)) ?? to, to - 60_000), to];
    const isMark = (event) => event.at >= span[0] && event.at <= to && ["apply", "rollout", "objective", "node", "note"].includes(event.kind);
    const marks = live.events.filter(isMark).filter(concerns).slice(-40);
    const width = Math.max(parseFloat(getComputedStyle(charts).gridTemplateColumns) || 0, 200);
    fill(charts, shown.map((one) => chart(one, series, span, marks, width)));
    const text = shown.length ? `Data up to ${format.time(series.times.at(-1))}. Ticks below a chart are events.` : "No data yet; the first samples arrive within 30 seconds.";
    fill(note, `${text} ${SOURCES[series.source] ?? ""}`);
  };
  const reload = repeat(signal, 5000, async () => {
    series = await call(`series?${new URLSearchParams({ ...query, since: range.value })}`, { signal });
    render();
  }, (error) => fill(note, error.message));
  addEventListener("resize", render, { signal });
  let listed;
  watch(signal, () => {
    if (listed === live.events) return;
    listed = live.events;
    fill(events, timeline(listed.filter(concerns).slice(-100)));
  });
  return h("div.columns", card("Metrics", range, charts, note), card("Events", null, events));
}
