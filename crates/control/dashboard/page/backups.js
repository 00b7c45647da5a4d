// The last good backup of each volume.

import { call, mayChange, repeat } from "./api.js";
import { actions, card, confirmed, field, fill, h, pill, serviceLink, table } from "./dom.js";
import * as format from "./format.js";

/** The maximum number of volumes that are listed. Those with a problem come first. */
const VOLUMES = 50;
/** The time to wait for a fresh list of snapshots. */
const LIST_SECONDS = 15;

const rank = ({ lost, latest, outcomes }) => (lost || outcomes?.backup?.failure || outcomes?.verify?.failure ? 0 : latest ? 2 : 1);

const ownerLink = ({ shared, service, index }) => (shared || index == null ? format.volumeOwner({ shared, service, index }) : [serviceLink(service), `/${index}`]);

/** Has a node list the snapshots of `owner`. Returns them, the newest first, and whether the list is fresh. */
async function listSnapshots(owner) {
  await call("backups/request", { body: { owner, kind: "list" } });
  for (let tries = LIST_SECONDS * 2; ; tries--) {
    const { volumes, repositories = [] } = await call("backups/show", { body: { owner } });
    const hasEnded = !volumes.some(({ tasks = [] }) => tasks.some(({ kind }) => kind === "list"));
    const isFresh = hasEnded && !volumes.some(({ outcomes }) => outcomes?.list?.failure);
    const snapshots = repositories.flatMap(({ key, snapshots }) => snapshots.map((snapshot) => ({ ...snapshot, key })));
    if (hasEnded || !tries) return [snapshots.sort((one, other) => other.time - one.time), isFresh];
    await new Promise((resolve) => setTimeout(resolve, 500));
  }
}

async function restore(owner) {
  const name = format.volumeOwner(owner);
  const [snapshots, isFresh] = await listSnapshots(owner);
  const warnings = h("div.stack.tight");
  const preview = async () => {
    const { emptied = [] } = await call("backups/restore/preview", { body: { owner, snapshot: choice.value || undefined } });
    fill(warnings, emptied.map(([other, key]) => h("p.warn", `${format.volumeOwner(other)} ${key} has no backup, and will start empty.`)));
  };
  const choice = h("select", { required: true, onchange: () => preview().catch((error) => fill(warnings, h("p.bad", error.message))) },
    snapshots.map(({ id, time, key }) => h("option", { value: id }, `${format.date(time)}, ${format.clock(time)} (${key})`)));
  await preview();
  const explanation = [
    field("Backup", choice),
    !isFresh && h("p.warn", "The target could not be read. It may have other backups than these."),
    h("p", `${name} will restart, and will not see what was written after this backup. Its current volumes are kept as orphans.`),
    warnings,
  ];
  if (!(await confirmed(["Restore", name], explanation))) return null;
  await call("backups/restore", { body: { owner, snapshot: choice.value } });
  return `Started a restore of ${name}.`;
}

async function backUp(owner) {
  await call("backups/request", { body: { owner, kind: "backup" } });
  return `Requested a backup of ${format.volumeOwner(owner)}.`;
}

function restoreState({ owner, phase, since }) {
  const text = phase.failed ? `has failed: ${phase.failed.detail}` : phase === "done" ? "is done" : `is in progress (${phase})`;
  return h(phase.failed ? "p.bad" : "p", `The restore of ${format.volumeOwner(owner)} from `, h("time", format.time(since)), ` ${text}.`);
}

function row({ owner, key, lost, schedule, target, latest, tasks = [], outcomes: { backup, verify } = {} }) {
  return [
    [ownerLink(owner), ` ${key} `, lost && pill("lost")],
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

/** Returns a card with all volumes that have backups, and the control plane. It is empty while there are no volumes. */
export function allBackups(signal) {
  const section = h("div.stack");
  repeat(signal, 10_000, async () => {
    const { volumes, cluster } = await call("backups", { signal });
    const { listed = [], off = [] } = Object.groupBy(volumes, ({ schedule, latest, lost }) => (schedule || latest || lost ? "listed" : "off"));
    const parts = [cluster && controlPlane(cluster), backupTable(listed), off.length > 0 && h("p.soft", `Backups are off for ${format.count(off.length, "volume")}.`)];
    fill(section, parts.some(Boolean) && card("Backups", null, parts));
  });
  return section;
}

/** Returns a card with the volumes of a service, and the buttons for their backups. It is empty while there are none. */
export function backupsOf(signal, service) {
  const [section, list, buttons] = [h("div.stack"), h("div.stack.tight"), h("div.row")];
  const [outcome, button] = actions(() => reload());
  const reload = repeat(signal, 3000, async () => {
    const { volumes, restores = [] } = await call("backups", { signal });
    const isOwn = ({ owner }) => !owner.shared && owner.service === service;
    const own = volumes.filter(isOwn);
    const restorable = new Map(own.filter(({ latest }) => latest).slice(0, VOLUMES).map(({ owner }) => [format.volumeOwner(owner), owner]));
    fill(list, backupTable(own), restores.filter(isOwn).map(restoreState));
    fill(buttons, mayChange() && [
      own.some(({ schedule }) => schedule) && button("Back up now", () => backUp({ service })),
      [...restorable].map(([name, owner]) => button(`Restore ${name}`, () => restore(owner)))]);
    if (own.length && !section.hasChildNodes()) section.append(card("Backups", buttons, outcome, list));
  });
  return section;
}
