// The overview page: health, capacity and recent changes.

import { live, watch } from "./api.js";
import { backups } from "./backups.js";
import { history } from "./chart.js";
import { alertPill, bar, card, fill, h, nodeLink, pill, serviceLink, table, tiles } from "./dom.js";
import { fleet } from "./fleet.js";
import * as format from "./format.js";

/** The maximum number of findings and services that are listed, and the use in percent from which something is about to run out. */
const [FINDINGS, SERVICES, FULL] = [6, 50, 90];
const URGENCY = ["bad", "warn", "busy"];

/** Returns what a user should know about a service, the most urgent first: each with its tone and its text. */
export function findings({ desired, healthy, rollout, problem, errors, alert }) {
  const why = problem ? `: ${problem}` : "";
  const isRolling = rollout?.state === "progressing";
  const found = [
    healthy < desired && !isRolling && [healthy ? "warn" : "bad", `has ${healthy} of ${format.count(desired, "replica")} healthy${why}`],
    errors >= 10 && ["bad", `has failed ${format.percent(errors / 1000)} of its requests in the last two minutes; check its logs`],
    alert && [alert === "page" ? "bad" : "warn", "is burning an SLO's error budget too fast"],
    isRolling && [rollout.paused ? "warn" : "busy", `is being rolled out${rollout.paused ? ", and paused" : ""}: ${rollout.message}`],
    rollout && !isRolling && ["warn", `${rollout.state === "failed" ? "has a failed rollout" : "is not at its desired revision"}: ${rollout.message}`],
  ];
  return found.filter(Boolean).sort(([one], [other]) => URGENCY.indexOf(one) - URGENCY.indexOf(other));
}

export const findingList = (found) => h("ul.findings", found.map(([tone, ...text]) => h("li", h(`span.dot.${tone}`), text)));

/** Returns the message and the hint of a condition. The name of its service or node is a link. */
export function conditionText({ subject, message, hint }) {
  const [, object, name] = subject.match(/^(service|node)\/(.*)/) ?? [];
  const text = hint ? `${message}; ${hint}` : message;
  const at = name ? ` ${text} `.indexOf(` ${name} `) : -1;
  return at < 0 ? text : [text.slice(0, at), (object === "node" ? nodeLink : serviceLink)(name), text.slice(at + name.length)];
}

function allFindings() {
  const found = live.conditions.map((condition) => [condition.severity === "page" ? "bad" : "warn", () => conditionText(condition)]);
  const subjects = new Set(live.conditions.map(({ subject }) => subject));
  // The remaining findings are not conditions (yet), but deserve attention.
  for (const [name, service] of live.services) {
    if (!subjects.has(`service/${name}`)) found.push(...findings({ ...service, alert: null }).map(([tone, text]) => [tone, () => [serviceLink(name), ` ${text}`]]));
  }
  for (const [name, { state, load }] of live.nodes) {
    if (state === "suspect") found.push(["warn", () => [nodeLink(name), " is suspect"]]);
    if (load?.[2] >= FULL) found.push(["warn", () => ["The disk of ", nodeLink(name), ` is ${load[2]}% full`]]);
  }
  return found.sort(([one], [other]) => URGENCY.indexOf(one) - URGENCY.indexOf(other));
}

function summary() {
  const found = allFindings();
  const urgent = found.filter(([tone]) => tone !== "busy").length;
  const calm = live.cluster ? "No issues" : "No spec applied yet";
  return [
    h("h1", urgent ? `${format.count(urgent, "issue")}` : calm),
    found.length > 0 && findingList(found.slice(0, FINDINGS).map(([tone, text]) => [tone, text()])),
    found.length > FINDINGS && h("p.soft", `and ${format.whole(found.length - FINDINGS)} more`),
  ];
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
  const [head, numbers, services] = [h("div.stack.tight", h("h1", "Overview")), h("div"), h("div.stack.tight")];
  const listServices = () => fill(services, serviceTable(filter.value.trim().toLowerCase()));
  const filter = h("input", { type: "search", placeholder: "Name", "aria-label": "Filter services", oninput: listServices });
  watch(signal, () => {
    fill(head, summary());
    fill(numbers, stats());
    filter.hidden = live.services.size <= 12;
    listServices();
  });
  return [head, numbers, fleet(signal), card("Services", filter, services), backups(signal), history(signal, {}, (event) => event.kind !== "placement")];
}
