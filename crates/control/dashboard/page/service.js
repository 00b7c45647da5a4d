// The page of a service.

import { call, live, repeat, servicePath, watch } from "./api.js";
import { backups } from "./backups.js";
import { history } from "./chart.js";
import { card, fill, h, healthPill, nodeLink, pill, table, tiles } from "./dom.js";
import { explanation } from "./explain.js";
import * as format from "./format.js";
import { logs } from "./logs.js";
import { objectiveTable } from "./objectives.js";
import { findingList, findings } from "./overview.js";
import { rollout } from "./rollout.js";

/** The maximum number of replicas that are listed. Those that are not healthy come first. */
const REPLICAS = 50;

function sloTiles(slos) {
  const known = (value, write) => (value == null ? "–" : write(value));
  return tiles([
    ["Availability", known(slos.availability, format.percent), "in 24 hours"],
    slos.requests != null && ["Failed requests", known(slos.errors, format.percent), `of ${format.whole(slos.requests)} in 24 hours`],
    slos.deadline && ["Within deadline", known(slos.in_time, format.percent), `within ${slos.deadline}`],
    ["Startup time", known(slos.start_seconds, format.seconds), slos.starts ? `at most ${format.seconds(slos.slowest_start_seconds)}` : "no starts"],
    ["Network jitter", known(slos.jitter_seconds, format.seconds), "of its nodes"],
  ]);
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
    h("button", { onclick: () => onExplain(index), "aria-label": `Why? Placement of replica ${index}` }, "Why?"),
  ]);
  return [
    table("Replicas", ["Replica", "State", "~Revision", "Node", "~Ports", "~Restarts", "Placement"], rows),
    replicas.length > REPLICAS && h("p.soft", `and ${format.whole(replicas.length - REPLICAS)} more`),
  ];
}

export function servicePage(signal, name) {
  const [head, stats, objectives, replicas, why] = [h("div.stack.tight", h("h1", name)), h("div.stack"), h("div.stack"), h("div.stack"), h("div.stack")];
  const [release, showRollout] = rollout(signal, name, () => reload());
  let [detail, problem, summary] = [];
  const explain = async (index) => {
    fill(why, await explanation(name, index, signal).catch((error) => h("p.bad", error.message)));
    why.querySelector("h3")?.focus({ preventScroll: true });
    why.scrollIntoView({ block: "nearest" });
  };
  const showHead = () => {
    const service = live.services.get(name);
    if (!service) return fill(head, h("h1", name), h("p.soft", "Service not found."));
    const found = [...findings(service), ...(problem ? [["warn", problem]] : [])];
    fill(head,
      h("div.row", h("h1", name), healthPill(service)),
      found.length > 0 && findingList(found.map(([tone, text]) => [tone, text === problem ? text : `It ${text}`])));
  };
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
    head, stats, release, logs(signal, name, () => detail?.status.replicas ?? []), history(signal, { service: name }, concerns),
    objectives, card("Replicas", null, replicas, why), backups(signal, name),
  ];
}
