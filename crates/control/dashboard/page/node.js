// The page of a node.

import { call, isAdmin, live, repeat, watch } from "./api.js";
import { history } from "./chart.js";
import { actions, card, confirmed, fill, h, pill, serviceLink, table, tiles } from "./dom.js";
import * as format from "./format.js";
import { findingList, findingsAbout } from "./issues.js";

/** The tone and the words for each effect of a drain on a replica. */
const EFFECTS = {
  moves: ["soft", ({ to }) => `moves to ${to}`],
  stops: ["warn", () => "cannot move, and is down until the node is uncordoned"],
  stays: ["bad", () => "fits on no other node, so the drain waits"],
  completes: ["soft", () => "runs to its end"],
};

async function change(node, action) {
  const { state } = await call(`nodes/${node}`, { body: action });
  return `${node} is ${state}.`;
}

async function drain(node) {
  const { replicas } = await call(`nodes/${node}/drain`);
  const rows = replicas.toSorted((one, other) => (one.outcome === "moves") - (other.outcome === "moves"))
    .map((row) => h(`li.${EFFECTS[row.outcome][0]}`, `${row.replica} ${EFFECTS[row.outcome][1](row)}`));
  return (await confirmed("Drain", h("p", `${node} will get no new replicas.`), h("ul.timeline.scrolls", { tabindex: 0 }, rows))) ? change(node, "drain") : null;
}

export function nodePage(signal, name) {
  const [head, replicas] = [h("div.stack", h("h1", name)), h("div")];
  const reload = repeat(signal, 10_000, async () => {
    if (live.isKnown && !live.nodes.has(name)) return;
    const { replicas: own } = await call(`nodes/${name}/replicas`, { signal });
    const rows = own.map(([service, { index, state, revision, message }]) =>
      [[serviceLink(service), `/${index}`], pill(state), h("code", format.revision(revision)), state !== "healthy" && message]);
    fill(replicas, table("Replicas", ["Replica", "State", "Revision", "~Message"], rows.slice(0, 500)));
  });
  const [outcome, button] = actions(reload);
  const buttons = ({ state }) => h("div.row",
    state !== "draining" && button("Drain", () => drain(name)),
    ["cordoned", "draining"].includes(state) ? button("Uncordon", () => change(name, "uncordon")) : button("Cordon", () => change(name, "cordon")));
  let known;
  watch(signal, () => {
    const node = live.nodes.get(name);
    if (known !== (known = node)) reload();
    if (!node) return fill(head, h("h1", name), h("p.soft", "Node not found."));
    const found = findingsAbout(live.conditions, `node/${name}`);
    const used = (at) => (node.load ? `${node.load[at]}%` : "–");
    fill(head,
      h("div.row.apart", h("div.row", h("h1", name), pill(node.state), node.zone && h("span.soft", `zone ${node.zone}`)), isAdmin() && buttons(node)),
      found.length > 0 && findingList(found),
      tiles([["CPU used", used(0), `${node.reserved[0]}% reserved`], ["Memory used", used(1), `${node.reserved[1]}% reserved`], ["Disk used", used(2)]]));
  });
  const concerns = ({ subject, message }) => subject === `node ${name}` || message.split(/[^a-z0-9-]/).includes(name);
  return [head, outcome, card("Replicas", null, replicas), history(signal, { node: name }, concerns)];
}
