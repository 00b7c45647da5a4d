// The merged logs of a service's replicas.
//
// Polls instead of streaming from each replica, because a browser has only six connections to a server without TLS.

import { repeat, request, servicePath } from "./api.js";
import { card, fill, h } from "./dom.js";
import * as format from "./format.js";

/** The maximum number of replicas, lines, and characters of a line that are shown. */
const [REPLICAS, LINES, CHARACTERS] = [6, 200, 2000];
/** The lines that look like errors, in the syntax that the servers and JavaScript share. */
const ERROR_PATTERN = "error|fail|fatal|panic|exception|traceback|refused| 5[0-9][0-9]( |$)";

/** Reads the end of a response, so that lines of any length cost little memory. */
async function lastText(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let text = ""; ;) {
    const { value, done } = await reader.read();
    if (done) return text;
    text = (text + value).slice(-LINES * CHARACTERS);
  }
}

/** `replicas` returns those to show, or nothing while they are not known. One that `hasEnded` is read from the node where it ran. */
export function logs(signal, name, replicas) {
  const view = h("pre.log.scrolls", { tabindex: 0, role: "group", "aria-label": "Output" }, h("span.soft", "Loading…"));
  const note = h("p.legend");
  const restart = () => (kept = new Map(), reload());
  const search = h("input", { type: "search", placeholder: "Search", "aria-label": "Search the log", oninput: restart });
  const errorsOnly = h("input", { type: "checkbox", onchange: restart });
  const isError = new RegExp(ERROR_PATTERN, "i");
  /** The lines of each replica. */
  let kept = new Map();

  async function update(own, { index, node, hasEnded }) {
    const known = own.get(index) ?? [];
    const since = known.at(-1)?.at;
    const grep = search.value ? search.value.replace(/[\\.+*?()|[\]{}^$]/g, "\\$&") : errorsOnly.checked && ERROR_PATTERN;
    const query = new URLSearchParams({ times: true, tail: LINES, ...(hasEnded && { node }), ...(since && { since }), ...(grep && { grep: `(?i)${grep}` }) });
    const text = await lastText(await request(`${servicePath(name)}/replicas/${index}/logs?${query}`, { signal }));
    const lines = text.split("\n").map((line) => line.match(/^(\d{1,13}|-) (.*)/s)).filter(Boolean)
      .map(([, at, line]) => ({ at: Number(at) || 0, index, text: line.slice(0, CHARACTERS).replace(/\x1b\[[0-9;]*[a-zA-Z]/g, "") }));
    // The response repeats the lines of the last millisecond.
    own.set(index, [...known.filter((line) => line.at < since), ...lines].slice(-LINES));
  }

  const reload = repeat(signal, 1000, async () => {
    if (!replicas()) return setTimeout(reload, 100);
    const all = replicas().filter((replica) => replica.node).sort((one, other) => (one.state === "healthy") - (other.state === "healthy"));
    const [own, indexes] = [kept, [...new Set(all.map((replica) => replica.index))]];
    if (!indexes.length) return fill(view, h("span.soft", "Nothing is running."));
    const failures = [];
    const shown = indexes.slice(0, REPLICAS);
    const read = (index) => update(own, all.find((replica) => replica.index === index));
    await Promise.all(shown.map((index) => read(index).catch((error) => failures.push(`${name}/${index}: ${error.message}.`))));
    const wanted = (line) => !errorsOnly.checked || isError.test(line.text);
    const lines = shown.flatMap((index) => own.get(index) ?? []).filter(wanted).sort((one, other) => one.at - other.at).slice(-LINES);
    // Do not disturb a user who has scrolled up to read or copy.
    if (own !== kept || (view.scrollHeight - view.scrollTop - view.clientHeight > 40 && view.dataset.for === filters())) return;
    view.dataset.for = filters();
    const show = ({ at, index, text }) => h("div", h("span.soft", `${at ? format.time(at) : ""} /${index} `), h(isError.test(text) ? "span.bad" : "span", text));
    fill(view, lines.length ? lines.map(show) : h("span.soft", "No matching lines."));
    view.scrollTop = view.scrollHeight;
    fill(note, [indexes.length > REPLICAS && `${REPLICAS} of ${indexes.length} replicas, unhealthy ones first.`, ...failures].filter(Boolean).join(" "));
  });
  const filters = () => `${errorsOnly.checked} ${search.value}`;
  return card("Logs", h("div.row", h("label.row", errorsOnly, "Only errors"), search), view, note);
}
