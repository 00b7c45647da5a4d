// The overview page: health, capacity and recent changes.

import { call, live, repeat, watch } from "./api.js";
import { allBackups } from "./backups.js";
import { history } from "./chart.js";
import { alertPill, bar, card, fill, h, nodeLink, pill, serviceLink, table, tiles } from "./dom.js";
import { fleet } from "./fleet.js";
import * as format from "./format.js";
import { URGENCY, byUrgency, conditionFinding, findingList, findings } from "./issues.js";
import { routeLink } from "./routes.js";

/** The number of findings, URLs and services that are listed at first, and the use in percent from which something is about to run out. */
const [FINDINGS, URLS, SERVICES, FULL] = [6, 9, 50, 90];
/** The maximum number of conditions in the live view. */
const LIVE_CONDITIONS = 100;

/** Returns each finding with its tone and a function that creates its text, because a large fleet may have thousands. */
function allFindings(conditions) {
  const found = conditions.map((condition) => [condition.severity === "page" ? "bad" : "warn", () => conditionFinding(condition).slice(1)]);
  const subjects = new Set(conditions.map(({ subject }) => subject));
  // The remaining findings are not conditions (yet), but deserve attention.
  for (const [name, service] of live.services) {
    if (!subjects.has(`service/${name}`)) found.push(...findings({ ...service, alert: null }).map(([tone, text]) => [tone, () => [serviceLink(name), ` ${text}`]]));
  }
  for (const [name, { state, load }] of live.nodes) {
    if (state === "suspect") found.push(["warn", () => [nodeLink(name), " is suspect"]]);
    if (load?.[2] >= FULL) found.push(["warn", () => ["The disk of ", nodeLink(name), ` is ${load[2]}% full`]]);
  }
  return found.sort(byUrgency);
}

function issues(signal) {
  const head = h("div.stack.tight", h("h1", "Overview"));
  let [showsAll, complete] = [false, null];
  const reload = repeat(signal, 10_000, async () => {
    complete = showsAll && live.conditions.length >= LIVE_CONDITIONS ? (await call("status", { signal })).conditions : null;
    if (live.isKnown) show();
  });
  function show() {
    const found = allFindings(complete ?? live.conditions);
    const urgent = found.filter(([tone]) => tone !== "busy").length;
    const calm = live.cluster ? "No issues" : "No spec applied yet";
    const toggle = () => (showsAll = !showsAll, show(), reload());
    fill(head,
      h("h1", urgent ? `${format.count(urgent, "issue")}` : calm),
      found.length > 0 && findingList(found.slice(0, showsAll ? Infinity : FINDINGS).map(([tone, text]) => [tone, text()])),
      found.length > FINDINGS && h("p", h("button", { onclick: toggle }, showsAll ? "Show fewer" : `Show ${format.whole(found.length - FINDINGS)} more`)));
  }
  watch(signal, show);
  return head;
}

/** Returns a card with the URLs of all services. It is empty while there are none. */
function urls(signal) {
  const section = h("div.stack");
  repeat(signal, 5000, async () => {
    const routes = (await call("routes", { signal })).routes.filter(({ url }) => url);
    const more = routes.length > URLS && h("span.soft", `${format.whole(routes.length - URLS)} more are in the search`);
    fill(section, routes.length > 0 &&
      card("URLs", more, h("ul.charts", routes.slice(0, URLS).map((route) => h("li", routeLink(route), h("span.legend", "to ", serviceLink(route.service)))))));
  });
  return section;
}

function stats() {
  const [services, nodes] = [[...live.services.values()], [...live.nodes.values()]];
  const sum = (list, value) => list.reduce((total, one) => total + value(one), 0);
  const of = (part, all) => `${format.whole(part)} / ${format.whole(all)}`;
  const working = nodes.filter((node) => !["lost", "joining"].includes(node.state));
  const mean = (value) => Math.round(sum(working, value) / Math.max(working.length, 1));
  const share = (label, at) => {
    const [reserved, used] = [mean((node) => node.reserved[at]), mean((node) => node.load?.[at] ?? 0)];
    return [`${label} reserved`, `${reserved}%`, `${used}% used, on average`, reserved >= FULL ? "warn" : ""];
  };
  const [fullest, disk] = [...live.nodes].reduce((most, [name, node]) => (node.load?.[2] > most[1] ? [name, node.load[2]] : most), [null, -1]);
  return tiles([
    ["Healthy replicas", of(sum(services, (one) => Math.min(one.healthy, one.desired)), sum(services, (one) => one.desired)), `in ${format.count(services.length, "service")}`],
    ["Active nodes", of(working.length, nodes.length), `and ${format.count(live.servers.length, "server")}`],
    share("CPU", 0),
    share("Memory", 1),
    ["Fullest disk", fullest ? `${disk}%` : "–", fullest && nodeLink(fullest), disk >= FULL ? "warn" : ""],
  ]);
}

function serviceTable(wanted) {
  const rank = (service) => URGENCY.indexOf(findings(service)[0]?.[0]) >>> 0;
  const all = [...live.services].filter(([name]) => name.includes(wanted)).map(([name, service]) => [rank(service), name, service]);
  all.sort(([one, name], [other, otherName]) => one - other || (name < otherName ? -1 : 1));
  const rows = all.slice(0, SERVICES).map(([, name, { revision, asleep, desired, healthy, restarts, rollout, errors, alert }]) => [
    serviceLink(name),
    asleep ? pill("healthy", "asleep") : h("span.bars", `${healthy}/${desired}`, bar(desired ? healthy / desired : 0, healthy < desired ? "warn" : "good")),
    h("code", format.revision(revision)),
    rollout ? pill(rollout.paused ? "paused" : rollout.state) : pill("done"),
    errors == null ? "" : h(errors >= 10 ? "b.bad" : "span", format.percent(errors / 1000)),
    restarts || "",
    alert && alertPill(alert),
  ]);
  return [
    table("Services", ["Service", "Healthy", "~Revision", "~Rollout", "Errors", "~Restarts", "~Alert"], rows),
    all.length > SERVICES && h("p.soft", `${format.whole(all.length - SERVICES)} more; use the filter to find them.`),
  ];
}

export function overviewPage(signal) {
  const [numbers, services] = [h("div"), h("div.stack.tight")];
  const listServices = () => fill(services, serviceTable(filter.value.trim().toLowerCase()));
  const filter = h("input", { type: "search", placeholder: "Name", "aria-label": "Filter services", oninput: listServices });
  watch(signal, () => {
    fill(numbers, stats());
    filter.hidden = live.services.size <= 12;
    listServices();
  });
  return [issues(signal), urls(signal), numbers, fleet(signal), card("Services", filter, services), allBackups(signal), history(signal, {}, (event) => event.kind !== "placement")];
}
