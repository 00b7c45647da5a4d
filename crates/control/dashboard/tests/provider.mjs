// A real OpenID provider, `oidc-provider`. The servers trust provider.pem in the working directory.

import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import Provider from "oidc-provider";

export const CLIENT_SECRET = "hunter2";
const ACCOUNTS = {
  anna: { email: "anna@example.org", email_verified: true, groups: ["ops"] },
  bert: { email: "bert@example.org", email_verified: true, groups: ["shop-devs"] },
  mallory: { email: "anna@example.org", email_verified: false, groups: ["guests"] },
};

export const rsaKey = () => generateKeyPairSync("rsa", { modulusLength: 2048 });

/** Starts an HTTPS server without a handler. Its `url` has no trailing slash. */
export async function listen() {
  const server = createServer({ cert: readFileSync("provider.pem"), key: readFileSync("provider.key") }).listen(0, "127.0.0.1").unref();
  await once(server, "listening");
  return Object.assign(server, { url: `https://127.0.0.1:${server.address().port}` });
}

/** Starts the provider with the confidential client `ice` and the public client `ice-public`, and returns its issuer URL. */
export async function startProvider(dashboard) {
  const server = await listen();
  const client = {
    redirect_uris: [`${dashboard}/`, "http://127.0.0.1:7710/callback"],
    grant_types: ["authorization_code", "urn:ietf:params:oauth:grant-type:device_code"],
  };
  const provider = new Provider(server.url, {
    clients: [
      { ...client, client_id: "ice", client_secret: CLIENT_SECRET },
      { ...client, client_id: "ice-public", token_endpoint_auth_method: "none" },
    ],
    claims: { email: ["email", "email_verified"], groups: ["groups"] },
    features: { deviceFlow: { enabled: true } },
    jwks: { keys: [rsaKey().privateKey.export({ format: "jwk" })] },
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, ...ACCOUNTS[sub] }) }),
  });
  // Its pages import a font from the internet.
  provider.use(async (context, next) => {
    await next();
    if (typeof context.body === "string") context.body = context.body.replace(/@import url\(.*?\);/, "");
  });
  server.on("request", provider.callback());
  return server.url;
}

/** Fills in the provider's login and consent forms. */
export async function signIn(page, account) {
  await page.locator("[name=login]").fill(account);
  await page.locator("[name=password]").fill("any");
  await page.getByRole("button", { name: "Sign-in" }).click();
  await page.getByRole("button", { name: "Continue" }).click();
}
