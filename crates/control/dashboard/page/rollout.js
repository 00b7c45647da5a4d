// The version of a service, its rollout, and the buttons that control it.

import { call, live, mayChange, servicePath } from "./api.js";
import { bar, card, confirmed, fill, h, pill, serviceLink, table } from "./dom.js";
import * as format from "./format.js";

/** The steps of each strategy: the phases of the API, with their words. */
const STEPS = {
  rolling: [["waiting", "Dependencies"], ["rolling", "Replace replicas"]],
  canary: [["waiting", "Dependencies"], ["trial", "Canary"], ["held", "Hold"], ["rolling", "Replace the rest"]],
  "blue-green": [["waiting", "Dependencies"], ["trial", "Start green"], ["held", "Hold"], ["switched", "Switch"]],
};

/** Returns the leaves of a value by their paths. A list of words, such as a command, is one leaf. */
function flatten(value, path = "", leaves = new Map()) {
  if (Array.isArray(value) && value.every((item) => typeof item === "string")) return leaves.set(path, value.join(" "));
  if (typeof value !== "object" || value === null) return leaves.set(path, String(value));
  Object.entries(value).forEach(([key, inner]) => flatten(inner, path ? `${path}.${key}` : key, leaves));
  return leaves;
}

const short = (text = "nothing") => (text.length > 160 ? `${text.slice(0, 160)}…` : text);
const facts = (pairs) => h("dl.facts", pairs.map(([name, value]) => [h("dt", h("code", name)), h("dd", h("code", value))]));

function differences(before, after) {
  const [old, now] = [flatten(before), flatten(after)];
  // An image's digest stands for its layers.
  const paths = [...new Set([...old.keys(), ...now.keys()])].filter((path) => old.get(path) !== now.get(path) && !path.includes(".stored.systems."));
  const brief = (text) => short(text?.replace(/(sha256:|\/icefield\/packages\/)(\w{10})\S*/g, "$2"));
  const change = (path) => ([old, now].some((one) => one.get(path)?.includes("\n")) ? "changed" : `${brief(old.get(path))} → ${brief(now.get(path))}`);
  return facts(paths.slice(0, 12).map((path) => [path.replace(/stored\.digest$/, "digest"), change(path)]));
}

function steps({ phase }, update) {
  const kind = typeof update?.kind === "object" ? Object.keys(update.kind)[0] : "rolling";
  const all = [...STEPS[kind] ?? STEPS.rolling, ["done", "Done"]];
  const now = all.findIndex(([name]) => name === phase);
  return h("ol.steps", all.map(([, text], at) => h(at < now ? "li.past" : "li", { "aria-current": at === now && "step" }, text)));
}

/** Returns the actions that make sense now, each with its label. */
function possibleActions({ rollout }, back) {
  const isRolling = rollout?.state === "progressing";
  return [
    isRolling && rollout.phase === "held" && ["promote", "Promote"],
    isRolling && (rollout.paused ? ["resume", "Resume"] : ["pause", "Pause"]),
    back && ["undo", "Roll back"],
    ["failed", "rolled-back"].includes(rollout?.state) && ["retry", "Retry rollout"],
  ].filter(Boolean);
}

/** Creates the card. Returns it, and the function that shows a service's detail and its past rollouts in it. */
export function rollout(signal, name, onChange) {
  const [buttons, body, rollouts, result] = [h("div.row"), h("div.stack"), h("div"), h("p", { role: "status" })];
  let latest;
  async function steer(action, label) {
    const { status, units, back, started } = latest;
    const others = live.events.filter(({ at, kind }) => kind === "rollout" && at === started).map(({ subject }) => subject.replace("service ", ""));
    const alongside = [...new Set(others)].filter((other) => other !== name).slice(0, 10);
    const change = action === "undo" && [
      h("p", `${name} will roll back to revision `, h("code", format.revision(back)), ". The spec is not changed, so update it too."),
      units[back] && differences(units[status.revision], units[back]),
      alongside.length > 0 && h("p", "These services were updated by the same apply and will not be rolled back: ", alongside.map((other, at) => [at > 0 && ", ", serviceLink(other)]))];
    if (change && !(await confirmed(label, change))) return;
    try {
      await call(`${servicePath(name)}/rollout`, { body: action });
      fill(result);
    } catch (error) {
      fill(result, h("span.bad", error.message));
    }
    onChange();
  }

  function show({ status, units, update }, past) {
    const { revision, rollout: now, updated, desired } = status;
    const isUndone = ["rolling-back", "rolled-back"].includes(now?.state);
    const back = isUndone ? null : ["progressing", "failed"].includes(now?.state) ? now.from : past.kept.find((kept) => kept !== revision);
    const started = Math.max(...past.rollouts.filter(({ to }) => to === revision).map((one) => one.started));
    latest = { status, units, started, back: back === revision ? null : back };
    const running = Map.groupBy(status.replicas.filter((replica) => replica.revision && replica.node), (replica) => replica.revision);
    const program = [...flatten(units[revision] ?? {})].filter(([path]) => /^(run\.(command|image|package)|env\.)/.test(path));
    fill(buttons, mayChange() && possibleActions(status, latest.back).map(([action, label], at) =>
      h(at || action === "retry" ? "button" : "button.primary", { onclick: () => steer(action, label) }, label)));
    fill(body,
      h("div.row", now && pill(now.paused ? "paused" : now.state),
        [...running].map(([version, own]) => h("span", `${format.count(own.length, "replica")} at `, h("code", h("b", format.revision(version))))),
        now?.message && h("span.soft", now.message)),
      now?.state === "progressing" && [steps(now, update), bar(desired ? updated / desired : 1)],
      h("div.charts",
        h("div.stack.tight", h("h3", `Revision ${format.revision(revision)}`), facts(program.slice(0, 12).map(([path, value]) => [path, short(value)]))),
        units[latest.back] && h("div.stack.tight", h("h3", `Changed since ${format.revision(back)}`), differences(units[back], units[revision]))));
    fill(rollouts, table("Rollout history", ["Started", "Revision", "Outcome", "~Message"], past.rollouts.map(({ started, to, state, message }) =>
      [h("time", format.time(started)), h("code", format.revision(to)), pill(state), message])));
  }
  return [card("Revision and rollout", buttons, h("div", result, body), h("details", h("summary", "Rollout history"), rollouts)), show];
}
