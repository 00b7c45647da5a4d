// Logins, roles, and tenants who write scripts into all that they can. The argument is the URL of a server with the node n1.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { card, icefield, inspect, launch, open, sees } from "./browser.mjs";

const [server] = process.argv.slice(2);
const SCRIPT = "<img src=x onerror=alert(1)><script>alert(2)</script>";

// A provider of OpenID Connect, at which `person` is logged in.
let [person, begun] = [];
const provider = createServer(async (request, answer) => {
  const url = new URL(request.url, issuer);
  const json = (value) => answer.end(JSON.stringify(value));
  if (url.pathname === "/.well-known/openid-configuration") return json({ issuer, authorization_endpoint: `${issuer}/in`, token_endpoint: `${issuer}/token` });
  if (url.pathname === "/in") {
    begun = Object.fromEntries(url.searchParams);
    return answer.writeHead(302, { Location: `${begun.redirect_uri}?code=once&state=${begun.state}` }).end();
  }
  const form = new URLSearchParams(await text(request));
  const isProven = createHash("sha256").update(form.get("code_verifier") ?? "").digest("base64url") === begun.code_challenge;
  if (!isProven || request.headers.authorization !== `Basic ${btoa("ice:hunter2")}`) return answer.writeHead(400).end();
  const claims = { iss: issuer, aud: "ice", sub: person, email: person, email_verified: true, exp: Math.round(Date.now() / 1000) + 600 };
  json({ id_token: `e30.${Buffer.from(JSON.stringify(claims)).toString("base64url")}.` });
}).listen(0, "127.0.0.1");
await once(provider, "listening");
const issuer = `http://127.0.0.1:${provider.address().port}`;

writeFileSync("password", "hunter2");
await icefield("secret", "set", "login", "--file", "password");
writeFileSync("icefield.star", `cluster("c")
node("n1", cpu = 2, memory = "1GiB")
pool("far", count = 300, cpu = 1, memory = "1GiB", labels = {"zone": "b"})
telemetry(login = openid("${issuer}", client = "ice", secret = secret("login"), viewers = ["*@example.org"], deployers = ["anna@example.org"]))
service("web", run = exec(["sh", "-c", "echo '${SCRIPT}'; exec sleep 999"]), env = {"A": "${SCRIPT}" + var("v", default = "")},
    require = {"node": "n1"}, update = canary(count = 1, confirm = True), replicas = 2, cpu = "100m")
`);
await icefield("apply", "--yes");
await icefield("events", "add", SCRIPT);
await icefield("apply", "--yes", "--no-wait", "-D", "v=2");
const viewer = await icefield("token", "create", "vera", "--role", "viewer");

const browser = await launch();
const page = await open(browser, [server, issuer]);
const logIn = async (token) => (await page.getByLabel("Token").fill(token), page.keyboard.press("Enter"));
const logInAs = (email) => (person = email, page.getByRole("button", { name: "Log in with 127.0.0.1" }).click());
/** Forgets the refusals that the browser has rightly reported. */
const expectRefusals = () => assert.ok(page.problems.splice(0).every((problem) => /status of 40[13]/.test(problem)));

await page.goto(server);
await page.getByRole("button", { name: "Log in with 127.0.0.1" }).waitFor();
await inspect(page);
await logIn("guess");
await page.getByRole("alert").waitFor();
await logInAs("mallory@evil.example");
await sees(page, "neither the viewers nor the deployers");
await page.goto(`${server}/?code=once&state=forged`);
await sees(page, "this login was not begun here");
expectRefusals();

await logIn(viewer);
await sees(card(page, "Events"), SCRIPT);
await page.getByRole("application").focus();
await page.keyboard.press("ArrowRight");
await sees(card(page, "Fleet"), "n1 is ready");
await inspect(page);
await page.goto(`${server}/#/service/web`);
await sees(card(page, "Log"), SCRIPT);
await sees(card(page, "Version and rollout"), SCRIPT);
await page.locator("[aria-current=step]", { hasText: "Hold" }).waitFor();
assert.equal(await page.getByRole("button", { name: /Confirm|Undo|Pause/ }).count() + await page.getByRole("link", { name: "Plan" }).count(), 0);
assert.ok(await page.evaluate((markup) => { try { document.body.innerHTML = markup; } catch { return true; } }, SCRIPT), "the policy forbids markup");
page.problems.length = 0;
await icefield("token", "revoke", "vera");
await page.getByRole("heading", { name: "Log in" }).waitFor();

await logInAs("anna@example.org");
await page.getByRole("button", { name: "Confirm" }).waitFor();
await page.getByRole("button", { name: "Confirm" }).click();
await card(page, "Version and rollout").locator(".pill:visible", { hasText: "done" }).waitFor();
await page.getByRole("link", { name: "Activity" }).click();
await sees(card(page, "Who did what"), "user sso-anna-");
const audit = await icefield("audit", "-n", "100");
assert.match(audit, /sso-anna-.*logged in as a deployer[^]*sso-anna-.*rollout/);
assert.ok(!page.problems.some((problem) => !problem.startsWith("Failed to load")), page.problems.join("\n"));
await browser.close();
provider.close();
