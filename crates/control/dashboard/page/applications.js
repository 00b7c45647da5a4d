// The list of applications. An application is a repository, and each of its stacks is an environment.

import { call, live, repeat, watch } from "./api.js";
import { card, fill, h, pill, table } from "./dom.js";
import * as format from "./format.js";
import { findings, findingsAbout } from "./issues.js";
import { orphans } from "./orphans.js";
import { routeLink } from "./routes.js";

/** The maximum number of environments that are listed. */
const ENVIRONMENTS = 100;

/** Fetches the stacks, each with its `application`, its `title` and its `routes`. */
export async function fetchEnvironments(signal) {
  const [{ stacks }, { routes }] = await Promise.all(["stacks", "routes"].map((path) => call(path, { signal })));
  const byService = Map.groupBy(routes, (route) => route.service);
  return stacks.map((stack) => {
    const [application, environment] = stack.name.split("@");
    const title = environment ? `Branch ${stack.branch ?? environment}` : "Production";
    return { ...stack, application, title, routes: stack.services.flatMap((name) => byService.get(name) ?? []) };
  });
}

/** Returns the conditions of an environment's services, jobs and volumes, and other findings: each with its tone and its text. */
export function environmentFindings({ services, jobs }) {
  return [...services, ...jobs].flatMap((name) => {
    const found = findingsAbout(live.conditions, ...["service", "job", "volume", "objective"].map((object) => `${object}/${name}`));
    if (found.length) return found;
    return findings(live.services.get(name) ?? {}).map(([tone, text]) => [tone, `${name} ${text}`]);
  });
}

export function environmentPill(environment) {
  const services = environment.services.map((name) => live.services.get(name));
  if (services.includes(undefined)) return pill("unknown");
  const tones = environmentFindings(environment).map(([tone]) => tone);
  if (tones.includes("bad")) return pill("unhealthy");
  const hasBrokenRoute = environment.routes.some(({ gateway, rejection, certificate }) => (gateway && rejection) || certificate?.error);
  if (tones.includes("warn") || hasBrokenRoute) return pill("pending", "needs attention");
  if (tones.includes("busy")) return pill("deploying");
  return pill("healthy", services.some((service) => service.asleep) ? "asleep" : "healthy");
}

export const releaseName = ({ commit, entry }) => h("code", { title: commit }, commit ? format.commit(commit) : `version ${entry.version}`);
export const releaseTitle = (release) => h("span.release", releaseName(release), release.message && ` ${release.message}`);

function environmentTable(environments) {
  const rows = environments.slice(0, ENVIRONMENTS).map((environment) => [
    h("a", { href: `#/application/${environment.application}` }, environment.application),
    environment.title,
    environmentPill(environment),
    environment.routes.filter((route) => route.url).slice(0, 1).map(routeLink),
    releaseTitle(environment),
    h("time", format.time(environment.entry.at)),
  ]);
  return [
    table("Environments", ["Application", "Environment", "State", "~URL", "~Release", "~Deployed"], rows),
    environments.length > ENVIRONMENTS && h("p.soft", `${format.whole(environments.length - ENVIRONMENTS)} more; use the filter to find them.`),
  ];
}

export function applicationsPage(signal) {
  const list = h("div.stack.tight");
  const filter = h("input", { type: "search", placeholder: "Name", "aria-label": "Filter environments", hidden: true, oninput: show });
  let environments;
  function show() {
    if (!environments) return;
    filter.hidden = environments.length <= 12 && !filter.value;
    if (!environments.length) return fill(list, h("p.soft", "No applications yet. Deploy one with ", h("code", "git push"), "."));
    fill(list, environmentTable(environments.filter(({ name }) => name.includes(filter.value.trim().toLowerCase()))));
  }
  repeat(signal, 5000, async () => {
    environments = await fetchEnvironments(signal);
    show();
  }, (error) => environments || fill(list, h("p.bad", error.message)));
  watch(signal, show);
  return [h("h1", "Applications"), card("Environments", filter, list), orphans(signal)];
}
