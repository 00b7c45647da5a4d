// Shows what a file would change, and applies it.

import { call, mayChange, session } from "./api.js";
import { card, confirmed, fill, h, table } from "./dom.js";
import * as format from "./format.js";

/** The files that were dropped on any page, until this one takes them. */
export const dropped = { files: [] };
/** The maximum number ofbytes of all files, and the most changes that are listed. */
const [BYTES, ROWS] = [1 << 20, 300];
const TONES = { create: "good", add: "good", place: "good", remove: "bad", delete: "bad", stop: "bad" };

/** Returns the spec of some files, and the messages about them. */
async function evaluate(files, stack) {
  if (files.reduce((sum, file) => sum + file.size, 0) > BYTES) throw new Error("the files exceed 1 MiB; use `icefield plan` instead");
  const texts = Object.fromEntries(await Promise.all(files.map(async (file) => [file.name, await file.text()])));
  const root = files.length === 1 ? files[0].name : "icefield.star";
  return root.endsWith(".json") ? { spec: JSON.parse(texts[root]) } : call("evaluate", { body: { root, files: texts, stack } });
}

function fields(change) {
  const text = ({ field, old, new: now, lines = [] }) => [`${field}: ${old ?? "nothing"} → ${now ?? "nothing"}`, ...lines].join("\n");
  return change.fields?.length ? h("pre", change.fields.map(text).join("\n")) : change.reason;
}

function report({ changes, unplaced }) {
  if (!changes.length && !unplaced.length) return h("p", "No changes.");
  return [
    unplaced.slice(0, 20).map(({ service, index, reasons }) =>
      h("p.bad", `${service}/${index} cannot be placed: ${reasons.map(({ rule, fix }) => (fix ? `${rule} (${fix})` : rule)).join("; ")}`)),
    table("Changes", ["Change", "Object", "Details"], changes.slice(0, ROWS).map((change) =>
      [h(`b.${TONES[change.action] ?? "busy"}`, change.action), `${change.kind} ${change.name}`, fields(change)])),
    changes.length > ROWS && h("p.soft", `and ${format.whole(changes.length - ROWS)} more`),
  ];
}

export function planPage(signal) {
  if (!mayChange()) return [h("h1", "Plan"), h("p", "Planning requires the deployer role.")];
  const result = h("div.stack", { "aria-live": "polite" });
  const stack = h("input", { placeholder: "none: the whole fleet", value: session.caller.namespaces[0] ?? "", onchange: () => plan() });
  const chooser = h("input", { type: "file", multiple: true, "aria-label": "Files to plan", onchange: () => plan([...chooser.files]) });
  const fail = (error) => fill(result, card("Request failed", null, h("p.bad", error.message), error.details?.length > 0 && h("pre", error.details.join("\n"))));
  let [files, turn] = [[], 0];

  async function apply(request, { basis, changes }) {
    if (!(await confirmed("Apply", h("p", `This applies the ${format.count(changes.length, "change")} of the plan.`)))) return;
    await call("apply", { body: { ...request, expect: basis } });
    location.hash = "#/";
  }

  async function plan(chosen = files) {
    const own = ++turn;
    if (!(files = chosen).length) return;
    fill(result, h("p.soft", "Planning …"));
    try {
      const name = stack.value.trim() || undefined;
      const { spec, messages } = await evaluate(files, name);
      const said = messages && card(spec ? "Notes" : "Errors", null, h("pre", messages));
      const request = { spec, stack: name && { name } };
      const planned = spec && (await call("plan", { body: request, signal }));
      const mayApply = planned?.changes.length > 0 && !planned.unplaced.length;
      const button = mayApply && h("button.primary", { onclick: () => apply(request, planned).catch(fail) }, "Apply this plan");
      if (own === turn) fill(result, said, planned && card("Planned changes", button, report(planned)));
    } catch (error) {
      if (own === turn) fail(error);
    }
  }
  plan(dropped.files.splice(0));
  return [
    h("h1", "Plan"),
    h("div.drop.stack",
      h("p", "Drop ", h("code", "icefield.star"), " anywhere on the dashboard, with the files that it loads. Nothing changes until you apply."),
      chooser,
      h("label.row", "Stack", stack),
      h("p.legend", "Files that need a build, a directory or a download go through ", h("code", "icefield apply"), " or ", h("code", "git push"), ".")),
    result,
  ];
}
