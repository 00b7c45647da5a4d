// The list of jobs, and the page of a job with its runs.

import { call, jobPath, live, mayChange, repeat } from "./api.js";
import { actions, card, confirmed, fill, h, jobLink, nodeLink, pill, table } from "./dom.js";
import * as format from "./format.js";
import { findingList, findingsAbout } from "./issues.js";
import { logs } from "./logs.js";

const runPill = (run) => (run ? pill(run.outcome ?? "running") : pill("unknown", "not run yet"));
const time = (millis) => millis && h("time", format.time(millis));

export function jobsPage(signal) {
  const list = h("div");
  repeat(signal, 3000, async () => {
    const { jobs } = await call("jobs", { signal });
    const rows = jobs.map(({ name, schedule, next, run, last }) =>
      [jobLink(name), runPill(run ?? last), time(last?.ended), schedule ? h("code", schedule.cron) : "once", time(next)]);
    fill(list, rows.length ? table("Jobs", ["Job", "Last run", "~Finished", "~Schedule", "Next"], rows) : h("p.soft", "No jobs. Declare one with ", h("code", "job()"), "."));
  }, (error) => fill(list, h("p.bad", error.message)));
  return [h("h1", "Jobs"), h("section.card", list)];
}

async function act(job, action, label, explanation) {
  if (!(await confirmed([label, action === "run" && job], h("p", explanation)))) return null;
  const { run } = await call(`${jobPath(job)}/${action}`, action === "run" ? { body: {} } : { method: "POST" });
  return `${action === "run" ? "Started" : "Cancelled"} run ${run} of ${job}.`;
}

export function jobPage(signal, name) {
  const [head, list] = [h("div.stack.tight", h("h1", name)), h("div")];
  /** All runs, the newest first, and the number of the one whose log was asked for. */
  let [runs, chosen] = [];
  const [outcome, button] = actions(() => (chosen = undefined, reload()));
  const shown = () => runs.find(({ number }) => number === chosen) ?? runs.find(({ attempts = [] }) => attempts.length);
  const row = (run) => [
    run.number,
    [runPill(run), run.message && h("div.soft", run.message)],
    run.cause,
    time(run.started),
    run.started && run.ended && format.seconds((run.ended - run.started) / 1000),
    run.attempts?.at(-1)?.node && nodeLink(run.attempts.at(-1).node),
    run === shown() ? h("span.soft", "shown") : h("button", { onclick: () => (chosen = run.number, reload()), "aria-label": `Show the log of run ${run.number}` }, "Show"),
  ];
  const reload = repeat(signal, 2000, async () => {
    const { job, runs: finished } = await call(jobPath(name), { signal });
    runs = [job.run, ...finished].filter(Boolean);
    const found = [...findingsAbout(live.conditions, `job/${name}`), ...job.message ? [["busy", job.message]] : []];
    const control = job.run
      ? button("Cancel run", () => act(name, "cancel", "Cancel run", `The run of ${name} will be stopped.`))
      : button("Run now", () => act(name, "run", "Run", `${name} will run once, outside its schedule.`));
    fill(head,
      h("div.row.apart", h("div.row", h("h1", name), runPill(runs[0])), mayChange() && control),
      job.schedule && h("p.soft", "Runs at ", h("code", job.schedule.cron), ` (${job.schedule.timezone ?? "UTC"}), next at `, time(job.next)),
      found.length > 0 && findingList(found));
    fill(list, table("Runs", ["Run", "Outcome", "~Cause", "Started", "~Took", "~Node", "Log"], runs.map(row)));
  }, (error) => runs || fill(head, h("h1", name), h("p.soft", error.message)));
  const attempts = () => runs && (shown()?.attempts ?? []).map(({ index, node, ended }) => ({ index, node, hasEnded: ended != null })).reverse();
  return [head, outcome, logs(signal, name, attempts), card("Runs", null, list)];
}
