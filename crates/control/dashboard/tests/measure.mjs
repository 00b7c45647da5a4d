// Measures the first page for `icefield-bench observe`, and prints JSON. Arguments: the dashboard's address, and a node to cordon.

import { launch, open, picture } from "./browser.mjs";

const [dashboard, node] = process.argv.slice(2);
const browser = await launch();
const runs = [];
for (let run = 0; run < 5; run++) {
  const page = await open(browser, [new URL(dashboard).origin]);
  // The picture is there with the frame after the one in which it was put on the page.
  await page.addInitScript(() => {
    window.painted = () => new Promise((resolve) => requestAnimationFrame(() => setTimeout(() => resolve(performance.now()))));
    window.drawn = new Promise((resolve) => new MutationObserver(() => document.querySelector("canvas, a.node") && resolve(window.painted()))
      .observe(document, { childList: true, subtree: true }));
  });
  await page.goto(dashboard);
  runs.push(await page.evaluate(async (name) => {
    const drawnMs = await window.drawn;
    const files = [...performance.getEntriesByType("navigation"), ...performance.getEntriesByType("resource")].filter((one) => !one.name.includes("/v1/"));
    const { call, live, pause } = await import("./dashboard/api.js");
    const followMs = [];
    for (const [action, state] of [["cordon", "cordoned"], ["uncordon", "ready"]]) {
      await pause(1000);
      const start = performance.now();
      const shown = new Promise((resolve) => live.addEventListener("change", () => live.nodes.get(name).state === state && resolve(window.painted())));
      await call(`nodes/${name}`, { body: action });
      followMs.push((await shown) - start);
    }
    return { drawnMs, followMs, bytes: files.reduce((sum, file) => sum + file.transferSize, 0) };
  }, node));
  if (run === 4 && (await page.locator("canvas").count())) await picture(page, "large-fleet", { width: 1280, height: 750 });
  await page.context().close();
}
await browser.close();
const figure = (values) => ({ p50: Math.round(values.sort((one, other) => one - other)[values.length >> 1]), max: Math.round(values.at(-1)) });
console.log(JSON.stringify({ bytes: runs[0].bytes, drawn_ms: figure(runs.map((run) => run.drawnMs)), follow_ms: figure(runs.flatMap((run) => run.followMs)) }));
