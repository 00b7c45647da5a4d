// The last good backup of each volume.

import { call, repeat } from "./api.js";
import { card, fill, h, pill, table } from "./dom.js";
import * as format from "./format.js";

/** The maximum number of volumes that are listed. Those with a problem come first. */
const VOLUMES = 50;

const ownerName = ({ shared, service, index }) => `${shared ? "shared:" : ""}${service}${index == null ? "" : `/${index}`}`;
const ago = (millis) => `${format.seconds(Math.max(Math.round((Date.now() - millis) / 1000), 1))} ago`;
const rank = ({ lost, latest, outcomes }) => (lost || outcomes?.backup?.failure || outcomes?.verify?.failure ? 0 : latest ? 2 : 1);

function row({ owner, key, lost, schedule, target, latest, tasks = [], outcomes: { backup, verify } = {} }) {
  return [
    [`${ownerName(owner)} ${key} `, lost && pill("lost")],
    [
      latest ? ago(latest.time) : pill("pending", "none"),
      !schedule && h("div.soft", "Backups are off."),
      schedule && backup?.failure && h("div.bad", `Failed ${ago(backup.at)}: ${backup.failure.detail}`),
      tasks.some(({ kind, node }) => kind === "backup" && node) && h("div.soft", "A backup is running."),
    ],
    verify && [verify.failure ? pill("failed") : pill("done", "passed"), ` ${ago(verify.at)}`],
    target,
  ];
}

function controlPlane({ target, latest, backup }) {
  return h("p",
    latest ? `The control plane was backed up ${ago(latest.time)}, to ` : "The control plane has no backup yet in ", h("code", target), ". ",
    backup.error && h("span.bad", `The last attempt failed: ${backup.error}`));
}

/** Returns a card with the volumes of `service`, or with all volumes and the control plane. It is empty while there are none. */
export function backups(signal, service) {
  const section = h("div.stack");
  repeat(signal, 10_000, async () => {
    const { volumes, cluster } = await call("backups", { signal });
    const shown = volumes.filter(({ owner }) => !service || (!owner.shared && owner.service === service));
    shown.sort((one, other) => rank(one) - rank(other));
    const parts = [
      !service && cluster && controlPlane(cluster),
      shown.length > 0 && table("Backups", ["Volume", "Last good backup", "~Test restore", "~Target"], shown.slice(0, VOLUMES).map(row)),
      shown.length > VOLUMES && h("p.soft", `and ${format.whole(shown.length - VOLUMES)} more`),
    ];
    fill(section, parts.some(Boolean) && card("Backups", null, parts));
  });
  return section;
}
