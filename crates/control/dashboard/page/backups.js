// The last good backup of each volume.

import { call, repeat } from "./api.js";
import { card, fill, h, pill, table } from "./dom.js";
import * as format from "./format.js";

/** The maximum number of volumes that are listed. Those with a problem come first. */
const VOLUMES = 50;

const rank = ({ lost, latest, outcomes }) => (lost || outcomes?.backup?.failure || outcomes?.verify?.failure ? 0 : latest ? 2 : 1);

function row({ owner, key, lost, schedule, target, latest, tasks = [], outcomes: { backup, verify } = {} }) {
  return [
    [`${format.volumeOwner(owner)} ${key} `, lost && pill("lost")],
    [
      latest ? format.ago(latest.time) : pill("pending", "none"),
      !schedule && h("div.soft", "Backups are off."),
      schedule && backup?.failure && h("div.bad", `Failed ${format.ago(backup.at)}: ${backup.failure.detail}`),
      tasks.some(({ kind, node }) => kind === "backup" && node) && h("div.soft", "A backup is running."),
    ],
    verify && [verify.failure ? pill("failed") : pill("done", "passed"), ` ${format.ago(verify.at)}`],
    target,
  ];
}

function controlPlane({ target, latest, backup }) {
  return h("p",
    latest ? `The control plane was backed up ${format.ago(latest.time)}, to ` : "The control plane has no backup yet in ", h("code", target), ". ",
    backup.error && h("span.bad", `The last attempt failed: ${backup.error}`));
}

/** Returns a table of volumes with their backups, or nothing if there are none. */
export function backupTable(volumes) {
  const shown = volumes.toSorted((one, other) => rank(one) - rank(other)).slice(0, VOLUMES);
  return shown.length > 0 && [
    table("Backups", ["Volume", "Last good backup", "~Test restore", "~Target"], shown.map(row)),
    volumes.length > VOLUMES && h("p.soft", `and ${format.whole(volumes.length - VOLUMES)} more`),
  ];
}

/** Returns a card with the volumes of `service`, or with all volumes and the control plane. It is empty while there are none. */
export function backups(signal, service) {
  const section = h("div.stack");
  repeat(signal, 10_000, async () => {
    const { volumes, cluster } = await call("backups", { signal });
    const shown = volumes.filter(({ owner }) => !service || (!owner.shared && owner.service === service));
    const parts = [!service && cluster && controlPlane(cluster), backupTable(shown)];
    fill(section, parts.some(Boolean) && card("Backups", null, parts));
  });
  return section;
}
