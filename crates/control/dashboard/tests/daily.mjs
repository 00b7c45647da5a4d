// The daily work of an operator and of a team member. Argument: the URL of a server with the nodes n1 and n2.

import assert from "node:assert/strict";
import { mkdirSync, writeFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { PHONE, card, icefield, inspect, launch, open, picture, sees } from "./browser.mjs";

const [server] = process.argv.slice(2);
async function until(what, condition) {
  for (const deadline = Date.now() + 90_000; !(await condition().catch(() => false)); await setTimeout(200)) assert.ok(Date.now() < deadline, `timed out: ${what}`);
}

mkdirSync("backups");
writeFileSync("icefield.star", `cluster("prod", backup = backup(target = directory_target("${process.cwd()}/backups")))
[node(name, cpu = 4, memory = "4GiB") for name in ["n1", "n2"]]
namespace("shop", host_processes = True)
[job("task-%d" % number, run = exec(["false"]), retries = 0) for number in range(6)]
`);
writeFileSync("shop.star", `quick = rolling(healthy_for = "0s")
service("web", run = exec(["sleep", "999"]), env = {"GREETING": secret("GREETING", generate = True)}, update = quick)
service("db", run = exec(["sleep", "999"]), update = quick, volumes = {"data": volume(backup = True)}, require = {"node": "n1"})
job("invoices", run = exec(["sh", "-c", "echo cannot reach the bank; exit 1"]), retries = 0, schedule = cron("0 3 1 1 *"))
`);
await icefield("apply", "--yes", "--no-wait");
await icefield("apply", "--yes", "--stack", "shop", "shop.star");
await icefield("job", "run", "shop/invoices").catch(() => {});
const createToken = (name, role, ...more) => icefield("auth", "token", "create", name, "--role", role, ...more);
const tokens = {
  olga: await createToken("olga", "admin"),
  anna: await createToken("anna", "deployer", "--namespace", "shop"),
  vera: await createToken("vera", "viewer", "--namespace", "shop"),
  bert: await createToken("bert", "deployer", "--namespace", "bank"),
};

const browser = await launch("--no-proxy-server");
async function logIn(user) {
  const page = await open(browser, [server]);
  await page.goto(`${server}/#token=${tokens[user]}`);
  return Object.assign(page, {
    press: (name) => page.locator("main").getByRole("button", { name, exact: true }).first().click(),
    confirm: (name) => page.getByRole("dialog").getByRole("button", { name, exact: true }).click(),
    visit: (address) => page.goto(`${server}/#/${address}`),
  });
}
async function look(page, name) {
  await inspect(page);
  if (!process.env.ALL_PICTURES) return;
  await picture(page, `daily-${name}`);
  await picture(page, `daily-${name}-phone`, { ...PHONE, height: 1500 }, "dark");
}
const anna = await logIn("anna");
const post = (user, path, data) => anna.request.post(`${server}/v1/${path}`, { data: JSON.stringify(data), headers: { Authorization: `Bearer ${tokens[user]}`, "Content-Type": "application/json" } });

// An issue leads to its job, with the log and a button.
await anna.locator(".findings").getByRole("link", { name: "shop/invoices" }).click();
await sees(card(anna, "Logs"), "cannot reach the bank");
await anna.press("Run now");
await anna.confirm("Run");
await sees(anna, "Started run 2 of shop/invoices.");
await anna.getByRole("button", { name: "Show the log of run 1" }).waitFor();
await look(anna, "job");
await anna.getByRole("link", { name: "Jobs" }).click();
await sees(anna, "0 3 1 1 *");
assert.equal(await anna.getByText("task-0").count(), 0);
await look(anna, "jobs");

await anna.getByRole("link", { name: "Secrets" }).click();
await anna.press("Set a secret");
await anna.getByLabel("Name", { exact: true }).fill("GREETING");
await anna.getByLabel("Value").fill("grüß dich");
await look(anna, "secret");
await anna.confirm("Set");
await sees(anna, "shop/GREETING is set; updating shop/web.");
await until("the new value", async () => await icefield("exec", "shop/web", "printenv", "GREETING") === "grüß dich");
await until("the rollout", async () => /web .* done/.test(await icefield("service", "list")));
await look(anna, "secrets");

await anna.keyboard.press("/");
await anna.keyboard.type("web");
await look(anna, "search");
await anna.keyboard.press("Enter");
await anna.press("Scale");
await anna.getByLabel("Replicas of shop/web").fill("2");
await anna.keyboard.press("Enter");
await sees(anna, "2 of 2 healthy");
await look(anna, "service");

// Only its user can type into a terminal, and closing it ends the shell.
const opening = anna.waitForRequest(/\/terminal$/);
await anna.press("Terminal of replica 0");
const { id } = (await opening).postDataJSON();
await sees(anna.locator(".xterm-rows"), /[$#] /);
await anna.keyboard.type("echo $((6 * 7)) $GREETING\n");
await sees(anna.locator(".xterm-rows"), "42 grüß dich");
if (process.env.ALL_PICTURES) await picture(anna, "daily-terminal");
assert.equal((await post("olga", `terminals/${id}`, { keys: "exit\n" })).status(), 404);
await anna.confirm("Close");
await until("the shell has ended", async () => (await post("anna", `terminals/${id}`, { keys: "" })).status() === 404);

const write = (text) => icefield("exec", "shop/db", "sh", "-c", `echo ${text} > "$VOLUME_DATA/file"`);
await write("before");
await anna.visit("service/shop/db");
await anna.press("Back up now");
await anna.getByRole("button", { name: "Restore shop/db/0" }).waitFor();
await until("the backups have ended", async () => !(await icefield("backup", "list", "--json")).includes('"kind": "backup"'));
await write("after");
await anna.press("Restore shop/db/0");
await sees(anna.getByRole("dialog"), "will not see what was written after");
await look(anna, "restore");
await anna.confirm("Restore");
await sees(anna, /The restore of shop\/db\/0 .* is done/);
await until("the old data", async () => await icefield("exec", "shop/db", "sh", "-c", 'cat "$VOLUME_DATA/file"') === "before");

// A viewer gets no buttons, and the servers check each role.
const vera = await logIn("vera");
for (const [address, text] of [["job/shop/invoices", "Runs at"], ["secrets", "shop/GREETING"], ["service/shop/db", "is done"], ["node/n1", "CPU used"]]) {
  await vera.visit(address);
  await sees(vera, text);
  assert.equal(await vera.locator("main").getByRole("button", { name: /^(Run|Set|Change|Scale|Restart|Restore|Back up|Terminal|Drain)/ }).count(), 0, address);
}
await vera.close();
for (const user of ["vera", "bert"]) {
  assert.ok([403, 404].includes((await post(user, "services/shop.web/replicas/0/terminal", { id: 1, size: { columns: 80, rows: 24 } })).status()), user);
}
assert.equal((await post("anna", "nodes/n1", "drain")).status(), 403);
assert.deepEqual(anna.problems, []);
await anna.close();

const olga = await logIn("olga");
await olga.getByRole("button", { name: /^Show \d+ more/ }).click();
for (const name of ["task-0", "task-5", "shop/invoices"]) await olga.locator(".findings").getByRole("link", { name }).waitFor();
assert.doesNotMatch(await olga.locator(".findings").innerText(), /`/);
await look(olga, "overview");
await olga.visit("node/n1");
await olga.press("Drain");
await sees(olga.getByRole("dialog"), "shop/db/0 cannot move");
await look(olga, "drain");
await olga.confirm("Drain");
await sees(olga, "n1 is draining.");
await olga.press("Uncordon");
await sees(olga, "n1 is ready.");
await look(olga, "node");

await olga.getByRole("link", { name: "Activity" }).click();
for (const [user, operation] of [...["job-run", "secret-set", "scale", "terminal", "backup-restore"].map((one) => ["anna", one]), ["olga", "node"]]) {
  await card(olga, "Audit log").getByRole("row", { name: `${user} ${operation} ` }).first().waitFor();
}
await browser.close();
