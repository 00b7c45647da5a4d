// The login by a token, or by OpenID Connect with PKCE (RFC 7636).

import { call, session } from "./api.js";
import { fill, h } from "./dom.js";

const base64url = (bytes) => btoa(String.fromCharCode(...new Uint8Array(bytes))).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
const random = () => base64url(crypto.getRandomValues(new Uint8Array(32)));
const redirect = location.origin + location.pathname;

async function beginLogin(provider) {
  const begun = { state: random(), verifier: random(), hash: location.hash };
  sessionStorage.setItem("login", JSON.stringify(begun));
  const challenge = base64url(await crypto.subtle.digest("SHA-256", new TextEncoder().encode(begun.verifier)));
  const url = new URL(provider);
  const query = { redirect_uri: redirect, state: begun.state, nonce: challenge, code_challenge: challenge, code_challenge_method: "S256" };
  Object.entries(query).forEach(([name, value]) => url.searchParams.set(name, value));
  location.assign(url);
}

/** Gets the token if a provider has just sent the browser back. */
export async function finishLogin() {
  const [query, begun] = [new URLSearchParams(location.search), JSON.parse(sessionStorage.getItem("login"))];
  if (!query.has("state")) return;
  sessionStorage.removeItem("login");
  history.replaceState(null, "", redirect + (begun?.hash ?? ""));
  if (query.get("state") !== begun?.state) throw new Error("invalid state: this login was not started in this tab");
  if (!query.has("code")) throw new Error(`the provider rejected the login: ${query.get("error")}`);
  const grant = { type: "authorization_code", code: query.get("code"), verifier: begun.verifier, redirect_uri: redirect };
  const { token } = await call("login", { body: { grant } });
  session.token = atob(token);
}

export function loginPage(problem, onToken) {
  const token = h("input", { id: "token", type: "password", required: true, autocomplete: "current-password", pattern: "\\s*[!-~]+\\s*" });
  const provider = h("div.stack");
  const offer = ({ authorization_url: url }) =>
    fill(provider, url && h("button.primary", { type: "button", onclick: () => beginLogin(url) }, `Log in with ${new URL(url).host}`));
  // A cluster without users responds with 401 even to this request.
  call("login").then(offer, (error) => error.status !== 401 && fill(provider, h("p.warn", error.message)));
  const submit = (event) => {
    event.preventDefault();
    session.token = token.value.trim();
    onToken();
  };
  return h("form.card.stack.narrow", { onsubmit: submit },
    h("h1", "Log in"),
    problem && h("p.bad", { role: "alert" }, problem),
    provider,
    h("div.stack.tight", h("label", { for: "token" }, "Token"), token),
    h("button", "Log in with the token"),
    h("p.soft", "On your own machine, ", h("code", "icefield dashboard"), " prints a URL that logs you in. An admin can create a token with ",
      h("code", "icefield auth token create"), "."));
}
