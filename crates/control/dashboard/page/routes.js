// The URLs of an environment, and their certificates.

import { h, pill, serviceLink, table } from "./dom.js";
import * as format from "./format.js";

/** Returns a link to a route, or only its pattern if no browser can open it. */
export function routeLink({ url, host, path }) {
  const canOpen = /^https?:\/\/[^*]+$/.test(url);
  return canOpen ? h("a.url", { href: url, target: "_blank", rel: "noopener noreferrer" }, url) : h("span.url", url ?? `${host}${path}`);
}

function certificateCell({ state, issuer, expires, error }) {
  const isValid = state === "valid";
  const facts = [isValid && issuer && `from ${issuer}`, isValid && expires && `until ${format.date(expires)}`];
  return [
    h("div.row", pill(state, state), h("span.soft", facts.filter(Boolean).join(", "))),
    error && h("div.bad", isValid ? `Renewal failed: ${error}` : error),
  ];
}

export function routeTable(routes) {
  if (!routes.length) return h("p.soft", "No URL: no service has ", h("code", "routes"), ".");
  return table("URLs", ["URL", "~Service", "Certificate"], routes.map((route) => [
    [routeLink(route), route.rejection && h("div.url.bad", `Not served: ${route.rejection}`)],
    serviceLink(route.service),
    route.certificate ? certificateCell(route.certificate) : h("span.soft", "none"),
  ]));
}
