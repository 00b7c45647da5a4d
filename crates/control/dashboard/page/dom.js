// Builds elements. Text only ever becomes a text node, so nothing that a tenant writes is read as markup.

const SVG = new Set(["svg", "path", "line", "text", "g", "title"]);

/** Creates an element from a tag with classes, like "p.soft", optional attributes, and children. Empty children are omitted. */
export function h(selector, ...rest) {
  const [tag, ...classes] = selector.split(".");
  const element = SVG.has(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  const attributes = rest[0]?.constructor === Object ? rest.shift() : {};
  classes.filter(Boolean).forEach((name) => element.classList.add(name));
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (name === "style") Object.assign(element.style, value);
    else if (value !== false && value != null) element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...present(rest));
  return element;
}

const present = (children) => children.flat(Infinity).filter((child) => child != null && child !== false && child !== "");

/** Replaces the children of an element unless they are the same, and keeps the keyboard's focus on the same link or button. */
export function fill(parent, ...children) {
  const fresh = parent.cloneNode(false);
  fresh.append(...present(children));
  if (fresh.isEqualNode(parent)) return;
  const identity = (element) => element.getAttribute("href") ?? element.getAttribute("aria-label") ?? element.textContent;
  const focused = parent !== document.activeElement && parent.contains(document.activeElement) && identity(document.activeElement);
  parent.replaceChildren(...fresh.childNodes);
  if (focused) [...parent.querySelectorAll("a, button, [tabindex]")].find((one) => identity(one) === focused)?.focus({ preventScroll: true });
}

/** Creates a titled part of a page. `tools` stand beside the title. */
export const card = (title, tools, ...body) => h("section.card.stack", h("div.row.apart", h("h2", title), tools), body);

/** Creates a table. Columns whose heading begins with "~" are omitted on a phone. */
export function table(label, headings, rows) {
  const tag = (name, column) => (headings[column].startsWith("~") ? `${name}.wide` : name);
  return h("div.scrolls", { tabindex: 0, role: "group", "aria-label": label },
    h("table",
      h("thead", h("tr", headings.map((heading, column) => h(tag("th", column), heading.replace("~", ""))))),
      h("tbody", rows.map((row) => h("tr", row.map((cell, column) => h(tag("td", column), [cell])))))));
}

/** Creates a bar that is filled to `share`, from 0 to 1, over a paler one that is filled to `behind`. */
export function bar(share, tone = "busy", behind = 0) {
  const part = (tag, length) => h(tag, { style: { width: `${Math.min(Math.max(length, 0), 1) * 100}%` } });
  return h(`span.bar.${tone}`, part("span.behind", behind), part("span", share));
}

/** Creates a row of stat tiles, each from a label, a value, a note and a tone. */
export const tiles = (stats) => h("dl.tiles", stats.filter(Boolean).map(([label, value, note, tone = ""]) =>
  h("div.card", h("dt", label), h(`dd.value.${tone}`, value), note && h("dd.soft", [note]))));

const TONES = {
  good: ["healthy", "ready", "done", "completed", "valid", "succeeded"],
  bad: ["failed", "crash-loop", "unhealthy", "lost", "page"],
  warn: ["suspect", "rolling-back", "rolled-back", "pending", "undeclared", "ticket", "paused", "self-signed"],
  soft: ["superseded", "cordoned", "unknown", "stopped"],
};

/** Returns the class that colours a state of the API. */
export const tone = (state) => Object.keys(TONES).find((name) => TONES[name].includes(state)) ?? "busy";
export const pill = (state, text = state.replace("-", " ")) => h(`span.pill.${tone(state)}`, text);
export const alertPill = (severity) => pill(severity, severity === "page" ? "page" : "ticket");
export const healthPill = ({ asleep, healthy, desired }) =>
  pill(healthy < desired ? "pending" : "healthy", asleep ? "asleep" : `${healthy} of ${desired} healthy`);
export const serviceLink = (name) => h("a", { href: `#/service/${name}` }, name);
export const jobLink = (name) => h("a", { href: `#/job/${name}` }, name);
export const nodeLink = (name) => h("a", { href: `#/node/${name}` }, name);

/** Creates a labelled input for a dialog. */
export const field = (label, input) => h("label.stack.tight", h("span.soft", label), input);

/** Shows a modal dialog, which is removed when it closes or the page changes. `onClose` gets its return value. */
export function modal(selector, label, onClose, ...children) {
  const dialog = h(selector, { "aria-label": label, onclose: () => (onClose(dialog.returnValue), dialog.remove()) }, children);
  addEventListener("hashchange", () => dialog.close(), { once: true });
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

/** Shows a confirmation dialog, which may have fields. `question` is a verb, or a verb and its object. Resolves to true if the user confirms. */
export function confirmed(question, ...explanation) {
  const [action, object] = [question].flat();
  return new Promise((resolve) => {
    const dialog = modal("dialog.card", action, (answer) => resolve(answer === "yes"),
      h("form.stack", { onsubmit: (event) => (event.preventDefault(), dialog.close("yes")) },
        h("h2", `${object ? `${action} ${object}` : action}?`), explanation,
        h("div.row", h("button", { type: "button", onclick: () => dialog.close() }, "Cancel"), h("button.primary", action))));
  });
}

/** Creates the place for the outcomes of actions. Returns it, and a function that creates a button for an action. */
export function actions(onDone = () => {}) {
  const outcome = h("div.stack.tight", { role: "status" });
  const button = (text, work, label) => h("button", { onclick: () => showOutcome(outcome, work).then(onDone), "aria-label": label }, text);
  return [outcome, button];
}

/** Runs `work`, and shows the text that it returns, or its error, in `output`. */
export async function showOutcome(output, work) {
  fill(output);
  try {
    fill(output, await work());
  } catch (error) {
    fill(output, [error.message, ...error.details ?? []].map((line) => h("p.bad", line)));
  }
}
