// The page of an application: a card for each environment.

import { call, live, mayChange, repeat, servicePath, stackPath, watch } from "./api.js";
import { environmentFindings, environmentPill, fetchEnvironments, releaseName, releaseTitle } from "./applications.js";
import { backupTable } from "./backups.js";
import { card, confirmed, fill, h, healthPill, jobLink, pill, serviceLink, showOutcome, table } from "./dom.js";
import * as format from "./format.js";
import { findingList } from "./issues.js";
import { routeTable } from "./routes.js";
import { restart } from "./service.js";

const author = ({ entry }) => entry.by?.replace(/^user /, "");
const namespaceOf = (name) => name.split("/")[0];

async function rollBack(environment) {
  const { name, entry, previous } = environment;
  const { releases } = await call(stackPath(name));
  const target = releases.find((release) => release.entry.version === previous);
  if (!target) throw new Error(`${name} has had another release meanwhile; review it, and try again`);
  const removed = environment.services.filter((service) => !target.spec.services?.[service]);
  const explanation = [
    h("p", `${name} will go from `, releaseName(environment), " back to ", releaseName(target), `, deployed at ${format.time(target.entry.at)}.`),
    target.branch && h("p", "The branch ", h("code", target.branch), " will be reset to that commit."),
    !target.branch && environment.branch && h("p.warn", "That release was not pushed, so the git branch stays where it is."),
    removed.length > 0 && h("p.warn", `That release does not have ${removed.join(", ")}, which will be stopped.`),
    h("p", "Data and database migrations are not rolled back."),
  ];
  if (!(await confirmed("Roll back", explanation))) return null;
  await call(`${stackPath(name)}/rollback`, { body: { from: entry.version } });
  return h("p", "Started a rollback to ", releaseName(target), ".");
}

function serviceTable({ services, jobs }, onRestart) {
  const rows = services.filter((name) => live.services.has(name)).map((name) => {
    const service = live.services.get(name);
    const button = h("button", { onclick: () => onRestart(name), "aria-label": `Restart ${name}`, disabled: !service.desired }, "Restart");
    return [serviceLink(name), healthPill(service), ...mayChange() ? [button] : []];
  });
  return [
    rows.length > 0 && table("Services", ["Service", "Replicas", ...mayChange() ? ["Action"] : []], rows),
    jobs.length > 0 && h("p", "Jobs: ", jobs.map((job, at) => [at > 0 && ", ", jobLink(job)])),
  ];
}

async function releaseTable(name) {
  const { releases } = await call(stackPath(name));
  return table("Releases", ["Release", "Deployed", "~By", "State"], releases.map((release, at) => [
    releaseTitle(release),
    h("time", format.time(release.entry.at)),
    author(release),
    at === 0 ? pill("done", "current") : pill(release.withdrawn ? "rolled-back" : "superseded"),
  ]));
}

/** Creates the card of an environment. Returns its `element`, and the function `show`, which updates it. */
function environmentCard(environment, onChange) {
  // Each part is filled separately, so that a changing age of a backup does not replace a button in the middle of a click.
  const [summary, routes, services, backups, releases] = Array.from({ length: 5 }, () => h("div.stack.tight"));
  const outcome = h("div.stack.tight", { role: "status" });
  const act = (action) => showOutcome(outcome, action).then(onChange);
  const rollback = h("button", { onclick: () => act(() => rollBack(environment)) }, "Roll back");
  const showReleases = () => history.open && showOutcome(releases, () => releaseTable(environment.name));
  const history = h("details", { ontoggle: showReleases }, h("summary", "Releases"), releases);

  function show(latest, volumes) {
    if (latest.entry.version !== environment.entry.version) showReleases();
    environment = latest;
    const found = environmentFindings(environment);
    const workloads = [...environment.services, ...environment.jobs];
    const uses = ({ shared, service }) => workloads.some((own) => (shared ? namespaceOf(own) === namespaceOf(service) : own === service));
    rollback.hidden = !mayChange() || environment.previous == null;
    fill(summary,
      h("div.row", environmentPill(environment), h("b", releaseTitle(environment)),
        h("span.soft", "deployed at ", h("time", format.time(environment.entry.at)), author(environment) && ` by ${author(environment)}`)),
      found.length > 0 && findingList(found));
    fill(routes, routeTable(environment.routes));
    fill(services, serviceTable(environment, (service) => act(() => restart(service))));
    fill(backups, backupTable(volumes.filter(({ owner }) => uses(owner))));
  }
  return { element: card(environment.title, rollback, summary, outcome, routes, h("div.halves", services, backups), history), show };
}

/** Returns a card with the output of the last pushes. It is empty if there are none, or the caller may not read the repository. */
function builds(signal, name) {
  const section = h("div.stack");
  const entry = ({ at, by, branch, commit, succeeded, text }) => h("details", { ontoggle: ({ target }) => target.lastChild.scrollTo(0, target.lastChild.scrollHeight) },
    h("summary", pill(succeeded ? "succeeded" : "failed"), " ", h("code", format.commit(commit)), ` to ${branch}, `, h("time", format.time(at)), ` by ${by.replace(/^user /, "")}`),
    h("pre.log.scrolls", { tabindex: 0 }, text.replace(/\x1b\[[0-9;]*[a-zA-Z]/g, "")));
  let newest;
  if (mayChange()) repeat(signal, 3000, async () => {
    const { logs = [] } = (await call("repositories", { signal })).repositories[name] ?? {};
    // Filling it again would close the log that is being read.
    if (newest !== (newest = logs[0]?.at)) fill(section, card("Builds", null, h("div.stack.tight", logs.map(entry))));
  });
  return section;
}

export function applicationPage(signal, name) {
  const list = h("div.stack");
  let cards = new Map();
  let environments;
  let volumes;
  function show() {
    if (!environments) return;
    if (!environments.length) return fill(list, h("p.soft", "Application not found."));
    cards = new Map(environments.map((environment) => [environment.name, cards.get(environment.name) ?? environmentCard(environment, reload)]));
    environments.forEach((environment) => cards.get(environment.name).show(environment, volumes));
    const elements = [...cards.values()].map(({ element }) => element);
    const isShown = elements.length === list.children.length && elements.every((element) => element.parentNode === list);
    if (!isShown) list.replaceChildren(...elements);
  }
  const reload = repeat(signal, 3000, async () => {
    const [all, backups] = await Promise.all([fetchEnvironments(signal), call("backups", { signal })]);
    environments = all.filter(({ application }) => application === name);
    volumes = backups.volumes;
    show();
  }, (error) => environments || fill(list, h("p.bad", error.message)));
  watch(signal, show);
  return [h("h1", name), list, builds(signal, name)];
}
