// A shell in a replica. One response streams its output, and short requests send the keys.

import { call, request, servicePath } from "./api.js";
import { fill, h, modal } from "./dom.js";

/** The maximum number of characters in one request. */
const CHUNK = 4096;
/** The time that such a request may take, in milliseconds. */
const SEND_TIMEOUT = 10_000;

/** Loads xterm.js on first use, because it is several times the size of the rest. */
function load() {
  if (!document.querySelector("#xterm")) document.head.append(h("link", { id: "xterm", rel: "stylesheet", href: "dashboard/vendor/xterm.css" }));
  return Promise.all([import("./vendor/xterm.js"), import("./vendor/addon-fit.js")]);
}

/** Returns a function that queues input. One request is in flight at a time, so that the keys arrive in order. */
function sender(id, signal, onError) {
  let [keys, size, isSending] = [[], null, false];
  return async (typed, resized) => {
    keys = keys.concat([...typed]);
    size = resized ?? size;
    if (isSending) return;
    isSending = true;
    while (keys.length || size) {
      const body = { keys: keys.splice(0, CHUNK).join(""), size };
      size = null;
      // Keys that were typed into a stuck terminal must not run minutes later.
      const late = AbortSignal.timeout(SEND_TIMEOUT);
      await call(`terminals/${id}`, { body, signal: AbortSignal.any([signal, late]) })
        .catch((error) => (keys = [], onError(late.aborted ? new Error("Keys were dropped: no answer. Are other terminals open?") : error)));
    }
    isSending = false;
  };
}

export async function openTerminal(service, index) {
  const closed = new AbortController();
  const { signal } = closed;
  const [screen, state] = [h("div.screen"), h("span", { role: "status" })];
  const title = `Terminal of ${service}/${index}`;
  const dialog = modal("dialog.card.terminal", title, () => closed.abort(),
    h("div.stack", h("div.row.apart", h("h2", title), state, h("button", { onclick: () => dialog.close() }, "Close")), screen));
  // Editors need the Escape key.
  dialog.setAttribute("closedby", "none");
  const fail = (error) => signal.aborted || fill(state, h("span.bad", error.message));
  try {
    const [{ Terminal }, { FitAddon }] = await load();
    const [terminal, fit] = [new Terminal({ fontSize: 14, fontFamily: getComputedStyle(screen).fontFamily }), new FitAddon()];
    signal.addEventListener("abort", () => terminal.dispose());
    terminal.loadAddon(fit);
    terminal.open(screen);
    fit.fit();
    const [id] = crypto.getRandomValues(new Uint32Array(1));
    const size = () => ({ columns: terminal.cols, rows: terminal.rows });
    const response = await request(`${servicePath(service)}/replicas/${index}/terminal`, { body: { id, size: size() }, signal });
    const send = sender(id, signal, fail);
    const listeners = [terminal.onData((keys) => send(keys)), terminal.onResize(() => send("", size()))];
    addEventListener("resize", () => fit.fit(), { signal });
    terminal.focus();
    // Waiting for each write slows down a program that prints faster than the screen can show.
    await response.body.pipeTo(new WritableStream({ write: (bytes) => new Promise((resolve) => terminal.write(bytes, resolve)) }));
    listeners.forEach((listener) => listener.dispose());
    fill(state, h("span.soft", "The shell has exited."));
  } catch (error) {
    fail(error);
  }
}
