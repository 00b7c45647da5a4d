// `icefield login` in a browser, with a device code, and with the ID token of a CI job. The argument is the URL of a server.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { on } from "node:events";
import { writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { SignJWT, UnsecuredJWT } from "jose";
import { icefield, launch, open } from "./browser.mjs";
import { CLIENT_SECRET, listen, rsaKey, signIn, startProvider } from "./provider.mjs";

const [server] = process.argv.slice(2);
const issuer = await startProvider(server);

// Like GitHub Actions, this issuer has signing keys and no other endpoint.
const ci = await listen();
let key = rsaKey();
ci.on("request", ({ url }, response) => response.end(JSON.stringify(
  url === "/jwks" ? { keys: [key.publicKey.export({ format: "jwk" })] } : { issuer: ci.url, jwks_uri: `${ci.url}/jwks` })));

const CONFIG = `users:
  issuer: ${issuer}
  client_id: ice
  bindings:
    - {claims: {groups: ops}, role: admin}
    - {claims: {groups: shop-devs}, role: deployer, namespaces: [shop]}
    - {claims: {email: "*@example.org"}, role: viewer}
ci:
  - issuer: ${ci.url}
    audience: production
    bindings:
      - {claims: {repository_id: 42, ref: refs/heads/main}, role: deployer, namespaces: [shop]}
`;
const configure = (text) => (writeFileSync("sso.yaml", text), icefield("auth", "sso", "apply", "sso.yaml"));

/** Runs `icefield` with the saved login of `user`. */
function as(user, words, input = "") {
  const run = promisify(execFile)(process.env.ICEFIELD, words, { env: { ...process.env, ICEFIELD_HOME: resolve(user), BROWSER: "true" } });
  run.child.stdin.end(input);
  return run;
}

/** Runs `icefield login`, calls `act` with a page at the URL that it prints, and returns its standard error. */
async function logIn(user, words, act = (page) => signIn(page, user)) {
  const run = as(user, words);
  const browse = async () => {
    const [text] = (await on(run.child.stderr, "data").next()).value;
    const page = await open(browser, []);
    await page.goto(text.match(/https:\S+/)?.[0] ?? assert.fail(text));
    await act(page);
  };
  return (await Promise.all([run, browse()]))[0].stderr;
}

await assert.rejects(configure(CONFIG.replace(issuer, `${issuer}/typo`)), /404/);
await assert.rejects(configure(CONFIG.replace("[shop]", "")), /cannot use sso.yaml/);
const login = (await configure(CONFIG)).match(/icefield (login .*) --sso/)[1].split(" ");
await configure(await icefield("auth", "sso", "show"));
await assert.rejects(as("bert", [...login, "--device"]), /invalid_client/);
writeFileSync("secret", `${CLIENT_SECRET}\n`);
await icefield("secret", "set", "icefield-sso-client-secret", "--file", "secret");
await assert.rejects(icefield("secret", "remove", "icefield-sso-client-secret"), /--force/);
await assert.rejects(as("bert", ["login", server, "--sso"]), /--ca/);
await assert.rejects(as("bert", ["login", server, "--sso", "--ca", "0".repeat(64)]), /authority/);

const browser = await launch();
await assert.rejects(logIn("mallory", [...login, "--sso"]), /email is not verified, groups is \["guests"\]/);
assert.match(await logIn("bert", [...login, "--sso"], async (page) => {
  assert.equal((await fetch("http://127.0.0.1:7710/callback?code=x&state=forged")).status, 400);
  await signIn(page, "bert");
}), /deployer of shop/);
const setSecret = (user, namespace) => as(user, ["secret", "set", "key", "--namespace", namespace, "--file", "secret"]);
assert.doesNotMatch((await setSecret("bert", "shop-staging")).stderr, /your token/);
await assert.rejects(setSecret("bert", "bank"), /bank/);
await assert.rejects(as("bert", ["auth", "sso", "disable"]), /admin/);
assert.match(await logIn("bert", ["login", "--sso", "--role", "viewer"]), /viewer of the cluster/);

await assert.rejects(logIn("anna", [...login, "--device"], (page) => page.getByRole("button", { name: "Abort" }).click()), /access_denied/);
const anna = await logIn("anna", [...login, "--device"], async (page) => {
  // The first poll, after five seconds, finds it pending.
  await sleep(6_000);
  await page.getByRole("button", { name: "Continue" }).click();
  await signIn(page, "anna");
});
await browser.close();
assert.match((await as("anna", ["auth", "token", "list"])).stdout, /sso-bert-\w+ +deployer +shop/);
await icefield("auth", "token", "revoke", anna.match(/sso-anna-\w+/)[0]);
await assert.rejects(as("anna", ["auth", "token", "list"]), /revoked/);

const now = Math.round(Date.now() / 1000);
const job = { iss: ci.url, aud: "production", sub: "repo:acme/shop", repository_id: "42", ref: "refs/heads/main", iat: now, exp: now + 600 };
const sign = (changes, secret = key.privateKey, alg = "RS256") => new SignJWT({ ...job, ...changes }).setProtectedHeader({ alg }).sign(secret);
const exchange = async (token) => as("job", [...login, "--id-token"], await token);
for (const [token, error] of [
  [sign({ ref: "refs/heads/feature" }), /no role binding/],
  [sign({ aud: "staging" }), /no CI provider/],
  [sign({ iss: issuer, aud: "ice", groups: ["ops"] }), /no CI provider/],
  [sign({ exp: now - 1 }), /expired/],
  [sign({ nbf: now + 590 }), /not valid yet/],
  [sign({}, rsaKey().privateKey), /Signature/],
  [sign({}, Buffer.from(key.publicKey.export({ type: "spki", format: "pem" })), "HS256"), /Signature/],
  [new UnsecuredJWT(job).encode(), /Signature/],
  ["junk", /invalid ID token/],
]) await assert.rejects(exchange(token), error);
key = rsaKey();
// The server fetches keys at most every two seconds.
await sleep(2_000);
await exchange(sign());
await setSecret("job", "shop");
await configure(CONFIG.replace("heads/main", "heads/release"));
await assert.rejects(setSecret("job", "shop"), /revoked/);
await as("bert", ["status"]);
// Bert's session as a viewer ends with the one as a deployer.
await icefield("auth", "token", "revoke", (await icefield("auth", "token", "list")).match(/(sso-bert-\w+) +deployer/)[1]);
await assert.rejects(as("bert", ["status"]), /revoked/);

const audit = await icefield("cluster", "audit", "-n", "100");
assert.match(audit, /rejected: no role binding matches mallory/);
assert.match(audit, /sso-ci-shop-.*repo:acme\/shop.*logged in as deployer of shop/);
