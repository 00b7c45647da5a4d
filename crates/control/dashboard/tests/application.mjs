// A pushed application, as its owner, a viewer and another team see it. Arguments: the URL of a server with the node n1, and the address
// of its git endpoint for HTTPS.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import { card, icefield, inspect, launch, open, picture, sees } from "./browser.mjs";

const [server, endpoint] = process.argv.slice(2);
const env = { ...process.env, GIT_CONFIG_GLOBAL: "/dev/null", GIT_SSL_NO_VERIFY: "1", no_proxy: "*" };
const sh = async (script) => (await promisify(execFile)("sh", ["-ec", script], { env })).stdout.trim();
const git = (words) => sh(`git -C shop -c user.name=Anna -c user.email=anna@example.org ${words}`);
async function until(what, condition) {
  for (const deadline = Date.now() + 60_000; !(await condition()); await setTimeout(100)) assert.ok(Date.now() < deadline, `timed out: ${what}`);
}

await sh(`openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -keyout - -subj '/CN=Example CA' \
  -addext 'subjectAltName=DNS:*.apps.example.com,DNS:shop.example.com' -addext basicConstraints=CA:FALSE | "$ICEFIELD" secret set site`);
mkdirSync("backups");
writeFileSync("icefield.star", `cluster("prod", backup = backup(target = directory_target("${process.cwd()}/backups")))
node("n1", cpu = 4, memory = "4GiB")
gateway("public", domain = "apps.example.com", tls = secret("site"))
namespace("shop", host_processes = True, domains = [var("domain", default = "shop.example.com")])
`);
await icefield("apply", "--yes", "--no-wait");
const createToken = (name, role, team) => icefield("auth", "token", "create", name, "--role", role, "--namespace", team);
const owner = await createToken("anna", "deployer", "shop");
const viewer = await createToken("vera", "viewer", "shop");
const otherTeam = await createToken("bert", "deployer", "bank");

// Replicas start only while this gate is open, so that the test decides how long a push takes.
let isGateOpen = true;
let starts = 0;
const gate = createServer((_, response) => {
  if (isGateOpen) starts++;
  response.writeHead(isGateOpen ? 200 : 503).end();
}).listen(0, "127.0.0.1").unref();
await once(gate, "listening");

await sh(`git init -b main shop; git -C shop remote add origin https://anna:${owner}@${endpoint}/shop`);
writeFileSync("shop/serve", `until curl --fail --silent http://127.0.0.1:${gate.address().port}; do sleep 0.1; done
exec python3 -m http.server --bind "$ICEFIELD_ADDRESS" "$PORT_HTTP"`);
writeFileSync("shop/icefield.star", `quick = rolling(max_unavailable = 1, healthy_for = "0s")
service("web", run = exec(["sh", "serve"], package = directory(".")), cpu = "100m", update = quick, drain = "0s",
    ports = {"http": dynamic()}, health = http("/", port = "http", interval = "500ms"), routes = [route("/*"), route("shop.example.com")])
service("db", run = exec(["sleep", "999"]), cpu = "100m", update = quick,
    volumes = {"data": volume(backup = var("environment") == "production")})
`);
async function push(text, branch) {
  writeFileSync("shop/index.html", text);
  await git("add .");
  await git(`commit -m ${text}`);
  await git(`push origin HEAD:refs/heads/${branch}`);
  return git("rev-parse HEAD");
}
const main = async () => (await git("ls-remote origin refs/heads/main")).slice(0, 40);
const first = await push("first", "main");
const backedUp = icefield("backup", "create", "shop/db");
const second = await push("second", "main");

const browser = await launch("--no-proxy-server", "--host-resolver-rules=MAP *.example.com 127.77.0.1");
async function logIn(token) {
  const page = await open(browser, [server]);
  await page.goto(`${server}/#token=${token}`);
  await page.getByRole("link", { name: "Applications" }).click();
  return page;
}
const page = await logIn(owner);
const confirm = (action) => page.getByRole("dialog").getByRole("button", { name: action }).click();
const api = (token, path, data, headers) =>
  page.request.fetch(`${server}/v1/${path}`, { method: data ? "POST" : "GET", data, headers: { Authorization: `Bearer ${token}`, ...headers } });
const currentVersion = async () => (await (await api(owner, "stacks")).json()).stacks[0].entry.version;

await page.getByRole("link", { name: "shop", exact: true }).click();
const production = card(page, "Production");
await sees(production, second.slice(0, 8));
await sees(production, `${second.slice(0, 8)} second`);
await sees(production, "by anna");
await card(page, "Builds").getByText(second.slice(0, 8)).first().click();
await sees(card(page, "Builds"), "shop is deployed");
await sees(production, /from .*Example CA, until/);
const [site] = await Promise.all([page.waitForEvent("popup"), production.getByRole("link", { name: "https://shop.apps.example.com" }).click()]);
await sees(site, "second");
await site.close();

// A new branch appears by itself. While it is being pushed, the repository is locked.
isGateOpen = false;
const pushed = push("third", "feature/cart");
const branch = card(page, "Branch feature/cart");
await branch.getByRole("link", { name: "https://shop-feature-cart.apps.example.com" }).waitFor();
await production.getByRole("button", { name: "Roll back" }).click();
await confirm("Roll back");
await sees(production, "a push to shop is in progress");
assert.match(page.problems.pop(), /status of 409/);
isGateOpen = true;
await pushed;
assert.equal(await branch.getByRole("button", { name: "Roll back" }).count(), 0);

const startsBefore = starts;
await branch.getByRole("button", { name: "Restart shop-feature-cart/web" }).click();
await confirm("Restart");
await until("the restart", () => starts > startsBefore);

// Others get no buttons, and the server rejects their requests.
const viewersPage = await logIn(viewer);
await viewersPage.goto(`${server}/#/application/shop`);
await sees(card(viewersPage, "Production"), "1 of 1 healthy");
assert.equal(await viewersPage.locator("main").getByRole("button").count(), 0);
const othersPage = await logIn(otherTeam);
await sees(othersPage, "No applications yet");
await othersPage.goto(`${server}/#/application/shop`);
await sees(othersPage, "Application not found");
assert.deepEqual([...viewersPage.problems, ...othersPage.problems], []);
await Promise.all([viewersPage.close(), othersPage.close()]);
const from = await currentVersion();
for (const token of [viewer, otherTeam]) {
  assert.equal((await api(token, "stacks/shop/rollback", { from })).status(), 403);
  assert.equal((await api(token, "services/shop.web/rollout", '"restart"')).status(), 403);
}
assert.equal(await main(), second);

await backedUp;
await page.reload();
await sees(production.getByRole("group", { name: "Backups" }), /s ago|min ago/);
await sees(branch, "Backups are off.");
await sees(branch, /^healthy$/);
await production.getByText("Releases").click();
await sees(production, first.slice(0, 8));
await inspect(page);
await picture(page, "application");

// A rollback changes both the site and the branch.
await production.getByRole("button", { name: "Roll back" }).click();
await sees(page.getByRole("dialog"), `from ${second.slice(0, 8)} back to ${first.slice(0, 8)}`);
await confirm("Roll back");
await sees(production.getByRole("row", { name: second.slice(0, 8) }), "rolled back");
assert.equal(await main(), first);
await until("the first release", async () => await sh("curl -ks --resolve shop.example.com:443:127.77.0.1 https://shop.example.com") === "first");

// An outdated page cannot withdraw a release that its user has not seen, and a retry has no second effect.
await git("push -o no-wait origin HEAD:main");
assert.match(await (await api(owner, "stacks/shop/rollback", { from })).text(), /another release meanwhile/);
const rollback = { from: await currentVersion() };
for (const attempt of ["request", "retry"]) {
  assert.equal((await api(owner, "stacks/shop/rollback", rollback, { "Idempotency-Key": "once" })).status(), 200, attempt);
}
assert.equal(await main(), first);

await icefield("apply", "--yes", "--no-wait", "-D", "domain=other.example.com");
await git("push origin :feature/cart");
await sees(production.getByRole("row", { name: /^shop\.example\.com/ }), "Not served");
await branch.waitFor({ state: "hidden" });

// Only the owner can delete what the branch has left, and nobody a volume that is in use.
const removal = (service) => ({ owner: { service, index: 0 }, node: "n1" });
for (const token of [viewer, otherTeam]) assert.equal((await api(token, "volumes/remove", removal("shop-feature-cart/db"))).status(), 403);
assert.equal((await api(owner, "volumes/remove", removal("shop/db"))).status(), 409);
await page.getByRole("link", { name: "Applications" }).click();
await sees(card(page, "Orphaned volumes"), "shop-feature-cart/db/0");
await inspect(page);
await until("the branch has stopped", async () => !(await icefield("status")).includes("shop-feature-cart/db"));
await page.getByRole("button", { name: "Delete shop-feature-cart/db/0 data" }).click();
await confirm("Delete");
await sees(page, "Deleted shop-feature-cart/db/0 data.");
assert.doesNotMatch(await icefield("volume", "list"), /feature-cart/);
await browser.close();
