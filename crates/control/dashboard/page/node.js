// The page of a node.

import { call, live, repeat, watch } from "./api.js";
import { history } from "./chart.js";
import { card, fill, h, pill, serviceLink, table, tiles } from "./dom.js";
import * as format from "./format.js";

export function nodePage(signal, name) {
  const [head, replicas] = [h("div.stack", h("h1", name)), h("div")];
  const reload = repeat(signal, 10_000, async () => {
    if (live.isKnown && !live.nodes.has(name)) return;
    const { replicas: own } = await call(`nodes/${name}/replicas`, { signal });
    const rows = own.map(([service, { index, state, revision, message }]) =>
      [[serviceLink(service), `/${index}`], pill(state), h("code", format.revision(revision)), state !== "healthy" && message]);
    fill(replicas, table("Replicas", ["Replica", "State", "Revision", "~Message"], rows.slice(0, 500)));
  });
  let known;
  watch(signal, () => {
    const node = live.nodes.get(name);
    if (known !== (known = node)) reload();
    if (!node) return fill(head, h("h1", name), h("p.soft", "Node not found."));
    const used = (at) => (node.load ? `${node.load[at]}%` : "–");
    fill(head,
      h("div.row", h("h1", name), pill(node.state), node.zone && h("span.soft", `zone ${node.zone}`)),
      tiles([["CPU used", used(0), `${node.reserved[0]}% reserved`], ["Memory used", used(1), `${node.reserved[1]}% reserved`], ["Disk used", used(2)]]));
  });
  const concerns = ({ subject, message }) => subject === `node ${name}` || message.split(/[^a-z0-9-]/).includes(name);
  return [head, card("Replicas", null, replicas), history(signal, { node: name }, concerns)];
}
