// The SLOs and SLIs of all services.

import { call, repeat } from "./api.js";
import { alertPill, bar, card, fill, h, pill, serviceLink, table } from "./dom.js";
import * as format from "./format.js";

/** The maximum number ofrows of a table. The worst come first. */
const ROWS = 100;
const known = (value, write) => (value == null ? "–" : write(value));

export function objectiveTable(services) {
  const all = services.flatMap(({ service, objectives }) => objectives.map((objective) => ({ service, ...objective })));
  all.sort((one, other) => !one.alert - !other.alert || one.budget_left - other.budget_left);
  const rows = all.slice(0, ROWS).map(({ service, name, declared, good, budget_left: left, burn_rate: rate, exhausted_in: exhaustedIn, alert }) => [
    [h("b", name), " of ", serviceLink(service)],
    `${declared.objective}%${declared.latency ? ` within ${declared.latency}` : ""}, over ${format.seconds(format.duration(declared.window))}`,
    known(good, format.percent),
    [left > 0 ? format.percent(left) : h("span.bad", "exhausted"), bar(left, left < 0.25 ? "warn" : "good")],
    `${format.number(rate)}×${exhaustedIn ? `, exhausted in ${format.seconds(format.duration(exhaustedIn))}` : ""}`,
    alert ? alertPill(alert) : pill("healthy", "none"),
  ]);
  return table("SLOs", ["SLO", "~Target", "~Good", "Budget left", "~Burn rate", "Alert"], rows);
}

function sloTable(services) {
  const worst = services.toSorted((one, other) => (one.availability ?? 1) - (other.availability ?? 1) || (other.errors ?? 0) - (one.errors ?? 0));
  const rows = worst.slice(0, ROWS).map((slos) => [
    serviceLink(slos.service), known(slos.availability, format.percent), known(slos.requests, format.whole), known(slos.errors, format.percent),
    known(slos.in_time, format.percent), known(slos.start_seconds, format.seconds), known(slos.jitter_seconds, format.seconds),
  ]);
  return table("SLIs", ["Service", "Availability", "~Requests", "Errors", "~Within deadline", "~Startup time", "~Jitter"], rows);
}

export function objectivesPage(signal) {
  const body = h("div.stack", h("p.soft", "Computing …"));
  const none = () => h("p", "No SLOs are defined. Add ", h("code", 'slo("checkout", service = "web", objective = 99.9)'), " to the spec to define one.");
  repeat(signal, 30_000, async () => {
    const { services } = await call("slos", { signal });
    fill(body,
      card("Error budgets", null, services.some((service) => service.objectives.length) ? objectiveTable(services) : none()),
      services.filter(({ problem }) => problem).slice(0, 10).map(({ problem }) => h("p.warn", problem)),
      card("SLIs, last 24 hours", null, sloTable(services)));
  }, (error) => fill(body, h("p.bad", error.message)));
  return [h("h1", "SLOs"), body];
}
