// The example shop gets a faulty release, and a user finds and undoes it. Arguments: the dashboard's address, and the shop's.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { DESKTOP, PHONE, card, file, icefield, inspect, launch, open, picture, sees } from "./browser.mjs";

const [dashboard, shop] = process.argv.slice(2);
const browser = await launch();
const page = await open(browser, [new URL(dashboard).origin]);

await page.goto(dashboard);
// The nodes share the disk of the machine that runs the test, which may be nearly full.
await sees(page, /^No issues$|^The disk of /);
await page.locator(".findings li", { hasNotText: /^The disk of / }).first().waitFor({ state: "hidden" });
assert.ok(!page.url().includes("token"));
await page.getByRole("img", { name: /^CPU usage/ }).waitFor();
await inspect(page);

const visit = (path) => fetch(new URL(path, shop)).then((response) => response.status, () => 0);
// One request at a time: at a fixed rate, requests would pile up on a busy machine until they time out.
let shopping = true;
const customer = (async () => {
  for (let count = 0; shopping; count++) {
    await Promise.all([visit(count % 2 ? "/orders" : "/order/ice"), setTimeout(150)]);
  }
})();

await icefield("apply", "shop", "--yes", "--no-wait", "-D", "release=faulty");
await page.getByRole("link", { name: "api", exact: true }).last().click();
await page.locator("[aria-current=step]", { hasText: "Hold" }).waitFor();
await page.getByRole("button", { name: "Pause" }).click();
await page.getByRole("button", { name: "Resume" }).waitFor();
await inspect(page);
await card(page, "Revision and rollout").screenshot({ path: file("rollout") });
await page.getByRole("button", { name: "Resume" }).click();
await card(page, "Revision and rollout").locator(".pill:visible", { hasText: "done" }).waitFor();

// The first page names the service, and its page has the reason, the version and the way back.
await page.getByRole("link", { name: "Overview" }).click();
const finding = page.getByRole("listitem").filter({ hasText: /^api has failed .* of its requests/ });
await finding.waitFor();
await picture(page, "overview");
await picture(page, "phone", PHONE, "dark");
await finding.getByRole("link").focus();
await page.keyboard.press("Enter");
await page.getByLabel("Only errors").check();
await sees(card(page, "Logs"), "table orders has no column named status");
await sees(card(page, "Revision and rollout"), "1 → faulty");
await page.getByRole("button", { name: "Placement of replica 0" }).click();
await sees(card(page, "Replicas"), "prefer zone=a");
await page.getByRole("img", { name: /^Requests/ }).waitFor();
await inspect(page);
await picture(page, "service", DESKTOP, "dark");
await page.getByRole("button", { name: "Roll back" }).click();
await sees(page.getByRole("dialog"), "faulty → 1");
await sees(page.getByRole("dialog"), "batch/worker");
await page.getByRole("dialog").getByRole("button", { name: "Roll back" }).click();
await card(page, "Revision and rollout").locator(".pill:visible", { hasText: "rolled back" }).waitFor();
assert.equal(await visit("/order/ice"), 200);
shopping = false;
await customer;

for (const [link, text] of [["SLOs", "checkout"], ["Activity", "undone"]]) {
  await page.getByRole("link", { name: link }).click();
  await sees(page, text);
  await inspect(page);
}
await page.goto(`${new URL(dashboard).origin}/#/node/back-1`);
await sees(card(page, "Replicas"), "monitor");
await inspect(page);

// A dropped file shows its errors, or its plan.
const drop = async (change) => {
  const files = { "icefield.star": change(readFileSync("shop/icefield.star", "utf8")), "lib.star": readFileSync("shop/lib.star", "utf8") };
  await page.evaluate((texts) => {
    const dataTransfer = new DataTransfer();
    Object.entries(texts).forEach(([name, text]) => dataTransfer.items.add(new File([text], name)));
    dispatchEvent(new DragEvent("drop", { dataTransfer }));
  }, files);
};
await drop((text) => text.replace("priority = -10", "priorty = -10"));
await sees(page, 'did you mean "priority"');
await drop((text) => text.replace('"workers", default = 2', '"workers", default = 3'));
await sees(card(page, "Planned changes"), "replicas: 2 → 3");
await inspect(page);
await picture(page, "plan");
await page.getByRole("button", { name: "Apply this plan" }).click();
await page.getByRole("dialog").getByRole("button", { name: "Apply" }).click();
await sees(card(page, "Services"), "3/3");

// A browser that wakes up after a day has lost its connection without being told, and shows what has happened meanwhile.
let streams = 0;
page.on("request", (request) => request.url().endsWith("/v1/live") && streams++);
await page.context().setOffline(true);
await page.evaluate(() => { const now = Date.now; Date.now = () => now() + 86_400_000 + performance.now() * 1000; });
await sees(page, "Connection lost");
await icefield("service", "scale", "web", "1", "--no-wait");
await page.evaluate(() => { const day = 86_400_000; Date.now = () => new Date().getTime() + day; });
await page.context().setOffline(false);
await card(page, "Services").getByRole("row").filter({ hasText: /^web1\/1/ }).waitFor();
await page.getByText("Connection lost").waitFor({ state: "hidden" });
assert.ok(streams > 0);
await browser.close();
