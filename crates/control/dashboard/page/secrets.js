// The names of the secrets. Their values can be set, but never read.

import { call, live, mayChange, repeat, session } from "./api.js";
import { actions, confirmed, field, fill, h, jobLink, serviceLink, table } from "./dom.js";
import * as format from "./format.js";

const fullName = ({ namespace, name }) => (namespace ? `${namespace}/${name}` : name);

/** Sets a new secret, or another value of `known`. */
async function set(known) {
  const name = h("input", { required: true, value: known?.name, readonly: known != null, autocapitalize: "off", spellcheck: "false" });
  const namespace = h("input", { value: known ? known.namespace : session.caller.namespaces[0], readonly: known != null, autocapitalize: "off" });
  // Unlike a password field, it keeps the lines of a key.
  const value = h("textarea.masked", { required: true, autocomplete: "off", spellcheck: "false", autofocus: known != null });
  const explanation = h("p", "An earlier value is replaced, and the services that use it are rolled out.");
  if (!(await confirmed(["Set", "a secret"], field("Name", name), field("Application or namespace, if any", namespace), field("Value", value), explanation))) return null;
  const base64 = btoa(Array.from(new TextEncoder().encode(value.value), (byte) => String.fromCharCode(byte)).join(""));
  const body = { name: name.value.trim(), namespace: namespace.value.trim() || null, value: base64 };
  const { changed, services = [] } = await call("secrets", { body });
  const reach = body.namespace || services.length ? "" : " Only services without a namespace can use it, and no pushed application.";
  return `${fullName(body)} is ${changed ? "set" : "unchanged"}${changed && services.length ? `; updating ${services.join(", ")}` : ""}.${reach}`;
}

async function remove(secret) {
  if (!(await confirmed(["Remove", fullName(secret)], h("p", `The value of ${fullName(secret)} will be lost.`)))) return null;
  await call(`secrets/${secret.name}${secret.namespace ? `?namespace=${secret.namespace}` : ""}`, { method: "DELETE" });
  return `Removed ${fullName(secret)}.`;
}

export function secretsPage(signal) {
  const list = h("div");
  const [outcome, button] = actions(() => reload());
  const row = ({ services = [], ...secret }) => [
    h("code", fullName(secret)),
    services.map((name, at) => [at > 0 && ", ", (live.services.has(name) ? serviceLink : jobLink)(name)]),
    [h("time", format.time(secret.set)), ` by ${secret.by.replace(/^user /, "")}`],
    ...mayChange() ? [h("div.row",
      button("Change", () => set(secret), `Change ${fullName(secret)}`),
      !services.length && button("Remove", () => remove(secret), `Remove ${fullName(secret)}`))] : [],
  ];
  const reload = repeat(signal, 5000, async () => {
    // The cluster's own keys and certificates are not for editing.
    const secrets = (await call("secrets", { signal })).secrets.filter(({ namespace, name }) => namespace || !name.startsWith("icefield-"));
    fill(list, secrets.length ? table("Secrets", ["Secret", "~Used by", "~Set", ...mayChange() ? ["Actions"] : []], secrets.map(row)) : h("p.soft", "No secrets."));
  }, (error) => fill(list, h("p.bad", error.message)));
  return [h("div.row.apart", h("h1", "Secrets"), mayChange() && button("Set a secret", () => set())), outcome, h("section.card", list)];
}
