// All events, and the audit log for admins.

import { call, isAdmin, live, repeat, watch } from "./api.js";
import { timeline } from "./chart.js";
import { card, fill, h, table } from "./dom.js";
import * as format from "./format.js";

const ROWS = 200;

export function activityPage(signal) {
  const [events, changes, audit] = [h("ol.timeline.scrolls", { tabindex: 0, "aria-label": "Events" }), h("div.stack"), h("div.stack")];
  const search = h("input", { type: "search", placeholder: "User, service or text", "aria-label": "Filter the activity", oninput: () => render() });
  let entries = [];
  function render() {
    const matches = (...texts) => texts.join(" ").toLowerCase().includes(search.value.trim().toLowerCase());
    fill(events, timeline(live.events.filter(({ subject, message, by, kind }) => matches(subject, message, by, kind)).slice(-ROWS)));
    const asked = live.events.filter(({ by, subject, message }) => by && matches(by, subject, message)).slice(-ROWS).reverse();
    fill(changes, table("User changes", ["Time", "User", "Change"], asked.map(({ at, by, subject, message }) =>
      [h("time", format.time(at)), by, [h("b", subject), ` ${message}`]])));
    const rows = entries.filter(({ actor, operation, subject, outcome }) => matches(actor, operation, subject, outcome)).slice(-ROWS).reverse()
      .map(({ at, actor, from, operation, subject, outcome }) => [h("time", format.time(at)), actor, operation, subject, outcome, from]);
    fill(audit, table("Requests", ["Time", "User", "Operation", "~Subject", "Outcome", "~From"], rows));
  }
  const reload = repeat(signal, 10_000, async () => {
    if (isAdmin()) entries = [...entries, ...(await call(`audit?after=${entries.at(-1)?.number ?? 0}`, { signal })).entries].slice(-10_000);
    render();
  });
  let known;
  watch(signal, () => known !== (known = live.events) && (render(), reload()));
  return [h("div.row.apart", h("h1", "Activity"), search),
    card("Events", null, events), card("Changes by user", null, changes), isAdmin() && card("Audit log", null, audit)];
}
