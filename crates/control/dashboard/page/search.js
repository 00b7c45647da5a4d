// A dialog that finds anything by its name.

import { call, live } from "./api.js";
import { fill, h, modal } from "./dom.js";

const RESULTS = 12;

/** Fetches what the live view lacks: each with its name, its kind and the address of its page. */
async function fetchOthers() {
  const [{ stacks }, { jobs }, { routes }, { secrets }] = await Promise.all(["stacks", "jobs", "routes", "secrets"].map((path) => call(path)));
  return [
    ...[...new Set(stacks.map(({ name }) => name.split("@")[0]))].map((name) => [name, "application", `#/application/${name}`]),
    ...jobs.map(({ name }) => [name, "job", `#/job/${name}`]),
    ...routes.filter(({ url }) => url).map(({ url, service }) => [url, "URL", `#/service/${service}`]),
    ...secrets.map(({ namespace, name }) => [namespace ? `${namespace}/${name}` : name, "secret", "#/secrets"]),
  ];
}

export function openSearch() {
  const results = h("ul.stack.tight", { "aria-live": "polite" });
  let all = [["service", live.services], ["node", live.nodes]].flatMap(([kind, map]) => [...map.keys()].map((name) => [name, kind, `#/${kind}/${name}`]));
  function show() {
    const wanted = input.value.trim().toLowerCase();
    // The shortest names are the closest matches.
    const found = all.filter(([name]) => name.toLowerCase().includes(wanted)).sort(([one], [other]) => one.length - other.length);
    fill(results, found.length ? found.slice(0, RESULTS).map(([name, kind, href]) =>
      h("li.row.apart", h("a", { href, onclick: () => dialog.close() }, name), h("span.soft", kind))) : h("li.soft", "Nothing has this name."));
  }
  const onkeydown = (event) => event.key === "Enter" && (event.preventDefault(), results.querySelector("a")?.click());
  const input = h("input", { type: "search", placeholder: "Service, job, node, URL or secret", "aria-label": "Name", oninput: show, onkeydown });
  const dialog = modal("dialog.card.search", "Search", () => {}, h("div.stack", input, results));
  dialog.setAttribute("closedby", "any");
  show();
  fetchOthers().then((others) => (all = [...all, ...others], show()), (error) => results.append(h("li.bad", error.message)));
}
