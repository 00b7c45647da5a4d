// The volumes that deleted branches and removed services have left.

import { call, mayChange, repeat } from "./api.js";
import { card, confirmed, fill, h, showOutcome, table } from "./dom.js";
import * as format from "./format.js";

/** The maximum number of volumes that are listed. */
const VOLUMES = 50;

/** Copies that are orphaned for other reasons may matter to a recovery, and are left to the command line. */
const REASONS = { undeclared: "branch or service deleted", "scaled-down": "scaled down", detached: "detached" };

const volumeName = (volume) => `${format.volumeOwner(volume)} ${volume.key}`;

async function remove(volume) {
  const { shared, service, index, node, id } = volume;
  if (!(await confirmed("Delete", h("p", `All data in the volume ${volumeName(volume)} on ${node} will be lost.`)))) return null;
  await call("volumes/remove", { body: { owner: { shared, service, index }, node, id } });
  return `Deleted ${volumeName(volume)}.`;
}

/** Returns a card with the orphaned volumes. It is empty until there are some. */
export function orphans(signal) {
  const section = h("div.stack");
  const list = h("div.stack.tight");
  const outcome = h("div.stack.tight", { role: "status" });
  const deleteButton = (volume) => h("button",
    { onclick: () => showOutcome(outcome, () => remove(volume)).then(reload), "aria-label": `Delete ${volumeName(volume)}`, title: volume.id }, "Delete");
  const row = (volume) => [
    volumeName(volume),
    REASONS[volume.reason] ?? "deletion not finished",
    volume.since && h("time", format.time(volume.since)),
    ...mayChange() ? [deleteButton(volume)] : [],
  ];
  const reload = repeat(signal, 5000, async () => {
    const volumes = (await call("volumes", { signal })).volumes.filter(({ state, reason }) => reason in REASONS || state === "removing");
    if (!volumes.length) return fill(list);
    fill(list,
      h("p.soft", "They return with their branch or service. Until you delete them, they count against the team's disk quota."),
      table("Orphaned volumes", ["Volume", "~Reason", "~Since", ...mayChange() ? ["Action"] : []], volumes.slice(0, VOLUMES).map(row)),
      volumes.length > VOLUMES && h("p.soft", `and ${format.whole(volumes.length - VOLUMES)} more`));
    if (!section.hasChildNodes()) section.append(card("Orphaned volumes", null, outcome, list));
  });
  return section;
}
