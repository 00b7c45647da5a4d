// Logins, roles, and tenants who write scripts into all that they can. The argument is the URL of a server with the node n1.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { card, icefield, inspect, launch, open, sees } from "./browser.mjs";
import { signIn, startProvider } from "./provider.mjs";

const [server] = process.argv.slice(2);
const SCRIPT = "<img src=x onerror=alert(1)><script>alert(2)</script>";

const issuer = await startProvider(server);
writeFileSync("sso.yaml", `users:
  issuer: ${issuer}
  client_id: ice-public
  bindings:
    - {claims: {email: anna@example.org}, role: deployer}
    - {claims: {groups: shop-devs}, role: deployer, namespaces: [shop]}
`);
await icefield("auth", "sso", "apply", "sso.yaml");
writeFileSync("icefield.star", `cluster("c")
node("n1", cpu = 2, memory = "1GiB")
pool("far", count = 300, cpu = 1, memory = "1GiB", labels = {"zone": "b"})
service("web", run = exec(["sh", "-c", "echo '${SCRIPT}'; exec sleep 999"]), env = {"A": "${SCRIPT}" + var("v", default = "")},
    require = {"node": "n1"}, update = canary(count = 1, manual_promotion = True), replicas = 2, cpu = "100m")
`);
await icefield("apply", "--yes");
await icefield("events", "add", SCRIPT);
await icefield("apply", "--yes", "--no-wait", "-D", "v=2");
const viewer = await icefield("auth", "token", "create", "vera", "--role", "viewer");

const browser = await launch();
const page = await open(browser, [server, issuer]);
const logIn = async (token) => (await page.getByLabel("Token").fill(token), page.keyboard.press("Enter"));
async function logInAs(account) {
  await page.context().clearCookies();
  await page.getByRole("button", { name: "Log in with 127.0.0.1" }).click();
  await signIn(page, account);
}
/** Discards the expected 401 and 403 errors that the browser logged. */
const expectDenials = () => assert.ok(page.problems.splice(0).every((problem) => /status of 40[13]|favicon/.test(problem)));

await page.goto(server);
await page.getByRole("button", { name: "Log in with 127.0.0.1" }).waitFor();
await inspect(page);
await logIn("guess");
await page.getByRole("alert").waitFor();
await logInAs("mallory");
await sees(page, "no role binding matches");
await page.goto(`${server}/?code=once&state=forged`);
await sees(page, "invalid state: this login was not started in this tab");
expectDenials();

await logIn(viewer);
await sees(card(page, "Events"), SCRIPT);
await page.getByRole("application").focus();
await page.keyboard.press("ArrowRight");
await sees(card(page, "Fleet"), "n1 is ready");
await inspect(page);
await page.goto(`${server}/#/service/web`);
await sees(card(page, "Logs"), SCRIPT);
await sees(card(page, "Revision and rollout"), SCRIPT);
await page.locator("[aria-current=step]", { hasText: "Hold" }).waitFor();
assert.equal(await page.getByRole("button", { name: /Promote|Roll back|Pause/ }).count() + await page.getByRole("link", { name: "Plan" }).count(), 0);
assert.ok(await page.evaluate((markup) => { try { document.body.innerHTML = markup; } catch { return true; } }, SCRIPT), "the policy forbids markup");
page.problems.length = 0;
await icefield("auth", "token", "revoke", "vera");
await page.getByRole("heading", { name: "Log in" }).waitFor();

await logInAs("anna");
await page.getByRole("button", { name: "Promote" }).waitFor();
await page.getByRole("button", { name: "Promote" }).click();
await card(page, "Revision and rollout").locator(".pill:visible", { hasText: "done" }).waitFor();
await page.getByRole("link", { name: "Activity" }).click();
await sees(card(page, "Changes by user"), "user sso-anna-");
const audit = await icefield("cluster", "audit", "-n", "100");
assert.match(audit, /sso-anna-.*logged in as deployer[^]*sso-anna-.*rollout/);
assert.ok(!page.problems.some((problem) => !problem.startsWith("Failed to load")), page.problems.join("\n"));

// A tenant's pages show its own services only, and request nothing that is forbidden.
writeFileSync("shop.star", `service("cart", run = exec(["sh", "-c", "echo open; exec sleep 999"]), require = {"node": "n1"}, cpu = "100m",
    volumes = {"data": volume()})`);
await icefield("apply", "-s", "shop", "shop.star", "--yes", "--no-wait");
await page.getByRole("button", { name: "Log out" }).click();
await logInAs("bert");
await page.getByRole("button", { name: "Log out" }).waitFor();
page.problems.length = 0;
for (const path of ["", "service/shop/cart", "node/n1", "activity"]) {
  await page.goto(`${server}/#/${path}`);
  await sees(page, "shop/cart");
  if (["", "service/shop/cart"].includes(path)) await sees(card(page, "Backups"), "Backups are off");
  await inspect(page);
  assert.doesNotMatch(await page.locator("main").innerText(), /\bweb\b|alert\(/, path);
}
await browser.close();
