// What the scripts share: Chromium, the checks of every page, and the command line.

import assert from "node:assert/strict";
import { execFile, execFileSync } from "node:child_process";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import axe from "axe-core";
import { chromium } from "playwright-core";

export const [DESKTOP, PHONE] = [{ width: 1280, height: 900 }, { width: 390, height: 844 }];

/** The directory for screenshots. With UPDATE_PICTURES, those of the documents are replaced. */
const pictures = fileURLToPath(new URL(process.env.UPDATE_PICTURES ? "../../../../docs/pictures/" : "../../../../target/pictures/", import.meta.url));

/** Runs `icefield`, and returns its output. */
export const icefield = async (...words) => (await promisify(execFile)(process.env.ICEFIELD, words)).stdout.trim();

export const launch = (...args) =>
  chromium.launch({ args, executablePath: process.env.CHROMIUM ?? execFileSync("which", ["chromium"]).toString().trim() });

/** Opens a page. Its `problems` are the errors on its console, dialogs of scripts, and requests to other origins than `origins`. */
export async function open(browser, origins, options = {}) {
  const context = await browser.newContext({ viewport: DESKTOP, ignoreHTTPSErrors: true, ...options });
  const page = Object.assign(await context.newPage(), { problems: [] });
  page.setDefaultTimeout(60_000);
  page.on("console", (message) => message.type() === "error" && page.problems.push(`${message.text()} at ${message.location().url}`));
  page.on("pageerror", (error) => page.problems.push(error.stack));
  page.on("dialog", (dialog) => (page.problems.push(`a script ran: ${dialog.message()}`), dialog.dismiss()));
  page.on("request", (request) => origins.includes(new URL(request.url()).origin) || page.problems.push(`a request to ${request.url()}`));
  return page;
}

/** Checks that the page is accessible and fits, light on a desktop and dark on a phone. */
export async function inspect(page) {
  await page.evaluate(axe.source);
  for (const [viewport, colorScheme] of [[PHONE, "dark"], [DESKTOP, "light"]]) {
    await Promise.all([page.setViewportSize(viewport), page.emulateMedia({ colorScheme })]);
    const { violations } = await page.evaluate(() => window.axe.run({ preload: false }));
    assert.deepEqual(violations.map(({ id, nodes }) => `${id}: ${nodes[0].html} ${nodes[0].failureSummary}`), [], page.url());
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${page.url()} is too wide`);
  }
  assert.deepEqual(page.problems, []);
}

/** Returns the file for a screenshot. */
export const file = (name) => `${pictures}${name}.png`;

export async function picture(page, name, viewport = DESKTOP, colorScheme = "light") {
  await Promise.all([page.setViewportSize(viewport), page.emulateMedia({ colorScheme })]);
  await page.waitForTimeout(300);
  await page.screenshot({ path: file(name), fullPage: viewport === DESKTOP });
  await Promise.all([page.setViewportSize(DESKTOP), page.emulateMedia({ colorScheme: "light" })]);
}

/** Returns the card with this title. */
export const card = (page, title) => page.locator("section", { has: page.getByRole("heading", { name: title, exact: true, level: 2 }) });

/** Waits for a text on a page or in a part of it. The error has what the page shows instead. */
export const sees = (place, text) => place.getByText(text).first().waitFor().catch(async (cause) => {
  throw new Error(`"${text}" is not in:\n${await (place.page?.() ?? place).locator("body").innerText()}`, { cause });
});
