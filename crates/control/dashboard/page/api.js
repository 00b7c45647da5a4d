// The cluster's API, and the live view of it.
//
// The token is kept for this tab only, and goes into a header. There is no cookie, so no other site can forge requests (CSRF).

export const session = {
  get token() { return sessionStorage.getItem("token"); },
  set token(value) { value ? sessionStorage.setItem("token", value) : sessionStorage.removeItem("token"); },
  /** The caller's name, role and namespaces. */
  caller: null,
  /** Called when the token is no longer accepted. */
  onUnauthorized: () => {},
};

/** Returns true if the caller may change what it sees. The servers show a user with namespaces nothing outside them. */
export const mayChange = () => session.caller.role !== "viewer";
export const isAdmin = () => session.caller.role === "admin";

/** Sends a request, with `body` as JSON if there is one. Throws an error with the server's message, `details` and `status`. */
export async function request(path, { body, method, signal = AbortSignal.timeout(70_000) } = {}) {
  const headers = session.token ? { Authorization: `Bearer ${session.token}` } : {};
  const posting = body === undefined ? {} : { method: "POST", body: JSON.stringify(body), headers: { ...headers, "Content-Type": "application/json" } };
  const response = await fetch(`v1/${path}`, { method, headers, signal, cache: "no-store", ...posting });
  if (response.ok) return response;
  const { message = `the server returned status ${response.status}`, details = [] } = await response.json().catch(() => ({}));
  if (response.status === 401 && session.caller) session.onUnauthorized(message);
  throw Object.assign(new Error(message), { details, status: response.status });
}

export const call = async (path, options) => (await request(path, options)).json();
export const servicePath = (name) => `services/${encodeURIComponent(name.replace("/", "."))}`;
export const jobPath = (name) => `jobs/${encodeURIComponent(name.replace("/", "."))}`;
export const stackPath = (name) => `stacks/${encodeURIComponent(name)}`;

/** Waits for `millis`, or until `signal` is aborted. */
export const pause = (millis, signal) => new Promise((resolve) => {
  const done = () => (clearTimeout(timer), signal?.removeEventListener("abort", done), resolve());
  const timer = setTimeout(done, millis);
  signal?.addEventListener("abort", done);
});

/**
 * Calls `work` now and every `millis` while the page is visible, until `signal` is aborted. Two calls never overlap. Returns a
 * function that triggers an early call.
 */
export function repeat(signal, millis, work, onError = () => {}) {
  let wake = new AbortController();
  const soon = () => wake.abort();
  signal.addEventListener("abort", soon);
  document.addEventListener("visibilitychange", soon, { signal });
  (async () => {
    while (!signal.aborted) {
      wake = new AbortController();
      if (!document.hidden) await work().catch((error) => signal.aborted || onError(error));
      await pause(200);
      if (!wake.signal.aborted) await pause(millis - 200, wake.signal);
    }
  })();
  return soon;
}

/** The cluster state as of the last server-sent event. Emits "change" after each one. */
export const live = Object.assign(new EventTarget(), { nodes: new Map(), services: new Map(), servers: [], conditions: [], events: [], isKnown: false });

/** Calls `render` now if the cluster is known, and after each change. */
export function watch(signal, render) {
  live.addEventListener("change", render, { signal });
  if (live.isKnown) render();
}

function merge(map, changes) {
  Object.entries(changes).forEach(([name, value]) => (value ? map.set(name, value) : map.delete(name)));
}

/** The stream's idle timeout, in milliseconds. The server sends a keepalive every ten seconds. */
const IDLE_TIMEOUT = 25_000;

/** False if the stream can rest. Over HTTP/1.1, as with `icefield dashboard`, all tabs of a browser share six connections. */
const isLookedAt = () => !document.hidden && !document.querySelector("dialog.terminal");

/** Reads one stream to its end. `EventSource` cannot send a token. */
async function readStream(signal, onUpdate) {
  const idle = new AbortController();
  let lastUpdate = Date.now();
  // Timers stop while the computer is suspended, so compare wall-clock times.
  const watchdog = setInterval(() => (Date.now() - lastUpdate > IDLE_TIMEOUT || !isLookedAt()) && idle.abort(), 1000);
  try {
    const response = await request("live", { signal: AbortSignal.any([signal, idle.signal]) });
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = "", isFirst = true; ;) {
      const { value, done } = await reader.read();
      if (done) return;
      lastUpdate = Date.now();
      const events = (rest + value).split("\n\n");
      rest = events.pop();
      for (const event of events.filter((text) => text.startsWith("data:"))) {
        onUpdate(JSON.parse(event.slice(5)), isFirst);
        isFirst = false;
      }
    }
  } finally {
    clearInterval(watchdog);
  }
}

/** Keeps `live` up to date until `signal` is aborted. `onConnection` gets the time of the last update, or null while it is live. */
export async function follow(signal, onConnection) {
  const changed = () => live.dispatchEvent(new Event("change"));
  const fetchEvents = repeat(signal, 60_000, async () => {
    const known = live.events.at(-1)?.number ?? 0;
    // A cluster that was restored or recreated counts from a lower number.
    const after = known > live.lastEvent ? 0 : known;
    const { events } = await call(`events?after=${after}`, { signal });
    live.events = [...(after ? live.events : []), ...events].slice(-1300);
    if (events.length && live.isKnown) changed();
  });
  let [failures, lastUpdate] = [0, Date.now()];
  while (!signal.aborted) {
    await readStream(signal, ({ nodes, services, cluster, servers, conditions, last_event: lastEvent }, isFirst) => {
      if (isFirst) [live.nodes, live.services].forEach((map) => map.clear());
      if (lastEvent !== live.lastEvent) fetchEvents();
      merge(live.nodes, nodes);
      merge(live.services, services);
      Object.assign(live, { cluster, servers, conditions, lastEvent, isKnown: true });
      [failures, lastUpdate] = [0, Date.now()];
      onConnection(null);
      changed();
    }).catch(() => {});
    if (!signal.aborted && isLookedAt()) onConnection(lastUpdate);
    while (!signal.aborted && !isLookedAt()) await pause(250, signal);
    await pause(Math.min(250 * 2 ** failures++, 5000) * (0.5 + Math.random()), signal);
  }
}
