// The page of a service.

import { call, live, mayChange, repeat, servicePath, watch } from "./api.js";
import { backupsOf } from "./backups.js";
import { history } from "./chart.js";
import { actions, card, confirmed, field, fill, h, healthPill, nodeLink, pill, table, tiles } from "./dom.js";
import { explanation } from "./explain.js";
import * as format from "./format.js";
import { findingList, findings, findingsAbout } from "./issues.js";
import { logs } from "./logs.js";
import { objectiveTable } from "./objectives.js";
import { rollout } from "./rollout.js";
import { routeLink } from "./routes.js";
import { openTerminal } from "./terminal.js";

/** The maximum number of replicas that are listed. Those that are not healthy come first. */
const REPLICAS = 50;

function sloTiles(slos) {
  const known = (value, write) => (value == null ? "–" : write(value));
  return tiles([
    ["Availability", known(slos.availability, format.percent), "in 24 hours"],
    slos.requests != null && ["Failed requests", known(slos.errors, format.percent), `of ${format.whole(slos.requests)} in 24 hours`],
    slos.deadline && ["Within deadline", known(slos.in_time, format.percent), `within ${slos.deadline}`],
    ["Startup time", known(slos.start_seconds, format.seconds), slos.starts ? `at most ${format.seconds(slos.slowest_start_seconds)}` : "no starts"],
  ]);
}

export async function restart(service) {
  const explanation = h("p", `The replicas of ${service} will restart. A single replica with a volume or a fixed port is down meanwhile.`);
  if (!(await confirmed("Restart", explanation))) return null;
  await call(`${servicePath(service)}/rollout`, { body: "restart" });
  return `Started a restart of ${service}.`;
}

async function scale(service) {
  const count = h("input", { type: "number", min: 0, value: live.services.get(service).desired });
  const explanation = h("p", "This lasts until the number in the file changes; leave it empty to return to that. With 0, the service stops.");
  if (!(await confirmed("Scale", field(`Replicas of ${service}`, count), explanation))) return null;
  const { replicas } = await call(`${servicePath(service)}/scale`, { body: { replicas: count.value === "" ? null : Number(count.value) } });
  return `Scaling ${service} to ${format.count(replicas, "replica")}.`;
}

function replicaTable({ name, replicas }, onExplain) {
  const sorted = replicas.toSorted((one, other) => (one.state === "healthy") - (other.state === "healthy"));
  const rows = sorted.slice(0, REPLICAS).map(({ index, node, state, revision, restarts, ports, message }) => [
    `${name}/${index}`,
    [pill(state), message && state !== "healthy" && h("div.soft", message)],
    h("code", format.revision(revision)),
    node && nodeLink(node),
    Object.entries(ports).map(([port, number]) => `${port} ${number}`).join(", "),
    restarts || "",
    h("div.row",
      h("button", { onclick: () => onExplain(index), "aria-label": `Why? Placement of replica ${index}` }, "Why?"),
      mayChange() && ["running", "healthy", "unhealthy"].includes(state) &&
        h("button", { onclick: () => openTerminal(name, index), "aria-label": `Terminal of replica ${index}` }, "Terminal")),
  ]);
  return [
    table("Replicas", ["Replica", "State", "~Revision", "Node", "~Ports", "~Restarts", "Actions"], rows),
    replicas.length > REPLICAS && h("p.soft", `and ${format.whole(replicas.length - REPLICAS)} more`),
  ];
}

export function servicePage(signal, name) {
  const [head, stats, objectives, replicas, why] = [h("div.stack.tight", h("h1", name)), h("div.stack"), h("div.stack"), h("div.stack"), h("div.stack")];
  const [release, showRollout] = rollout(signal, name, () => reload());
  const [urls, [outcome, button]] = [h("div.stack.tight"), actions(() => reload())];
  let [detail, problem, summary] = [];
  const explain = async (index) => {
    fill(why, await explanation(name, index, signal).catch((error) => h("p.bad", error.message)));
    why.querySelector("h3")?.focus({ preventScroll: true });
    why.scrollIntoView({ block: "nearest" });
  };
  const showHead = () => {
    const service = live.services.get(name);
    if (!service) return fill(head, h("h1", name), h("p.soft", "Service not found."));
    const found = [
      ...findings(service).map(([tone, text]) => [tone, `It ${text}`]),
      ...problem ? [["warn", problem]] : [],
      ...findingsAbout(live.conditions, `volume/${name}`),
    ];
    fill(head,
      h("div.row.apart", h("div.row", h("h1", name), healthPill(service)),
        mayChange() && h("div.row", button("Scale", () => scale(name)), service.desired > 0 && button("Restart", () => restart(name)))),
      found.length > 0 && findingList(found));
  };
  repeat(signal, 10_000, async () => {
    if (!live.services.has(name) && (await call("jobs", { signal })).jobs.some((job) => job.name === name)) return location.replace(`#/job/${name}`);
    fill(urls, (await call("routes", { signal })).routes.filter(({ service, url }) => service === name && url).slice(0, 5).map(routeLink));
  });
  const reload = repeat(signal, 2000, async () => {
    if (live.isKnown && !live.services.has(name)) return;
    let past;
    [detail, past] = await Promise.all([servicePath(name), `${servicePath(name)}/rollouts`].map((path) => call(path, { signal })));
    fill(replicas, replicaTable(detail.status, explain));
    showRollout(detail, past);
  });
  repeat(signal, 5000, async () => {
    if (live.isKnown && !live.services.has(name)) return;
    const [slos] = (await call(`slos?service=${name}`, { signal })).services;
    ({ problem } = slos);
    fill(stats, sloTiles(slos));
    fill(objectives, slos.objectives.length > 0 && card("SLOs", null, objectiveTable([slos])));
    showHead();
  });
  watch(signal, () => {
    showHead();
    if (summary !== (summary = live.services.get(name))) reload();
  });
  const concerns = ({ subject }) => subject === `service ${name}` || subject.replace(/\/\d+$/, "") === name;
  return [
    head, urls, outcome, stats, release, logs(signal, name, () => detail?.status.replicas), history(signal, { service: name }, concerns),
    objectives, card("Replicas", null, replicas, why), backupsOf(signal, name),
  ];
}
