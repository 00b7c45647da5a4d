// The page shell and the router.

import { call, follow, live, mayChange, session, watch } from "./api.js";
import { fill, h } from "./dom.js";
import * as format from "./format.js";
import { activityPage } from "./activity.js";
import { applicationPage } from "./application.js";
import { applicationsPage } from "./applications.js";
import { jobPage, jobsPage } from "./jobs.js";
import { finishLogin, loginPage } from "./login.js";
import { nodePage } from "./node.js";
import { objectivesPage } from "./objectives.js";
import { overviewPage } from "./overview.js";
import { dropped, planPage } from "./plan.js";
import { openSearch } from "./search.js";
import { secretsPage } from "./secrets.js";
import { servicePage } from "./service.js";

const [header, main, notice] = ["header", "main", "#notice"].map((selector) => document.querySelector(selector));

/** The pages by the first part of their address, each with its title in the navigation if it has one. */
const PAGES = new Map([
  ["", [overviewPage, "Overview"]],
  ["applications", [applicationsPage, "Applications"]],
  ["jobs", [jobsPage, "Jobs"]],
  ["secrets", [secretsPage, "Secrets"]],
  ["slos", [objectivesPage, "SLOs"]],
  ["activity", [activityPage, "Activity"]],
  ["plan", [planPage, "Plan"]],
  ["application", [applicationPage]],
  ["service", [servicePage]],
  ["job", [jobPage]],
  ["node", [nodePage]],
]);

/** Abort the work of the current page and of the whole session. */
let [page, login] = [new AbortController(), new AbortController()];

function address() {
  const [, kind = "", name = ""] = location.hash.match(/^#\/([a-z]*)(?:\/([a-z0-9/-]+))?$/) ?? [];
  return PAGES.has(kind) ? [kind, name] : ["", ""];
}

function toggleTheme() {
  const root = document.documentElement;
  const isDark = root.dataset.theme ? root.dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  localStorage.setItem("theme", (root.dataset.theme = isDark ? "light" : "dark"));
  live.dispatchEvent(new Event("change"));
}

function showHeader() {
  const [[kind, name], { caller }] = [address(), session];
  const links = [...PAGES].filter(([path, [, title]]) => title && caller && (path !== "plan" || mayChange()));
  document.title = [name || PAGES.get(kind)[1], live.cluster, "Icefield"].filter(Boolean).join(" · ");
  fill(header,
    h("a.brand", { href: "#/" }, h("img", { src: "dashboard/icon.svg", alt: "", width: 22, height: 22 }), (caller && live.cluster) || "Icefield"),
    caller && h("nav", links.map(([path, [, title]]) => h("a", { href: `#/${path}`, "aria-current": path === kind && "page" }, title))),
    h("div.row",
      caller?.name && h("span.soft.wide", `${caller.name}, ${caller.role}`),
      caller && h("button", { onclick: openSearch, title: "Press /" }, "Search"),
      h("button", { onclick: toggleTheme, "aria-label": "Switch between dark and light" }, "◐"),
      caller?.name && h("button", { onclick: () => showLogin() }, "Log out")));
}

function showPage() {
  if (!session.caller) return;
  page.abort();
  page = new AbortController();
  const [kind, name] = address();
  showHeader();
  main.replaceChildren(...PAGES.get(kind)[0](page.signal, name).filter(Boolean));
}

function showLogin(problem) {
  [page, login].forEach((work) => work.abort());
  document.querySelectorAll("dialog").forEach((dialog) => dialog.close());
  Object.assign(session, { token: null, caller: null });
  notice.textContent = "";
  showHeader();
  main.replaceChildren(loginPage(problem, start));
}

async function start() {
  if (!session.token) return showLogin();
  try {
    session.caller = await call("caller");
  } catch (error) {
    if ([401, 403].includes(error.status)) return showLogin(error.message);
    notice.textContent = `Cannot reach the cluster: ${error.message}. Retrying …`;
    return setTimeout(start, 2000);
  }
  login.abort();
  login = new AbortController();
  watch(login.signal, showHeader);
  follow(login.signal, (lastUpdate) => {
    const text = lastUpdate ? `Connection lost; showing data as of ${format.time(lastUpdate)}. Retrying …` : "";
    if (notice.textContent !== text) notice.textContent = text;
  });
  showPage();
}

/** Takes the token of an address like that which `icefield dev` prints, and removes it from the browser's history. */
function takeToken() {
  const token = location.hash.match(/^#token=([\w.-]+)$/)?.[1];
  if (token) {
    session.token = token;
    history.replaceState(null, "", location.pathname);
  }
  return token;
}

addEventListener("hashchange", () => {
  if (takeToken()) return start();
  showPage();
  scrollTo(0, 0);
  main.focus({ preventScroll: true });
});
addEventListener("keydown", (event) => {
  if (event.key !== "/" || !session.caller || event.target.closest("input, textarea, dialog")) return;
  event.preventDefault();
  openSearch();
});
addEventListener("dragover", (event) => event.preventDefault());
addEventListener("drop", (event) => {
  event.preventDefault();
  if (!session.caller || !mayChange() || !event.dataTransfer.files.length) return;
  dropped.files = [...event.dataTransfer.files];
  location.hash === "#/plan" ? showPage() : (location.hash = "#/plan");
});

if (localStorage.getItem("theme")) document.documentElement.dataset.theme = localStorage.getItem("theme");
session.onUnauthorized = showLogin;
takeToken();
finishLogin().then(start, (error) => showLogin(error.message));
