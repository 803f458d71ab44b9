// Renders the page that the URL fragment names, and refreshes it periodically.

import { ApiError, token } from "./api.js";
import { backups } from "./backups.js";
import { data } from "./data.js";
import { address, h, update } from "./dom.js";
import { health } from "./health.js";
import { history } from "./history.js";
import { key } from "./key.js";
import { logIn, login } from "./login.js";
import { nodes } from "./nodes.js";
import { plugins } from "./plugins.js";
import { ring } from "./ring.js";

/** @typedef {{render: (query: URLSearchParams) => Promise<import("./dom.js").Child[]>, refreshMs?: number, tab?: string}} Page */

/** Pages that read user data don't refresh: each read counts in rate limits and in the audit log. */
const PAGES = new Map(
  /** @type {[string, Page][]} */ ([
    ["health", { render: health, refreshMs: 1000 }],
    ["ring", { render: ring, refreshMs: 3000 }],
    ["nodes", { render: nodes, refreshMs: 2000 }],
    ["data", { render: data }],
    ["key", { render: key, tab: "data" }],
    ["plugins", { render: plugins, refreshMs: 5000 }],
    ["backups", { render: backups, refreshMs: 2000 }],
    ["history", { render: history, refreshMs: 5000 }],
  ]),
);

const element = (/** @type {string} */ selector) => /** @type {HTMLElement} */ (document.querySelector(selector));
const [main, problem, logout] = [element("main"), element("#problem"), element("#logout")];

/** Counts the calls of `show`, so that a late response never replaces a newer page. */
let generation = 0;
/** @type {number | undefined} */
let timer;

/** @param {string} text Empty: there is no problem. */
function report(text) {
  problem.hidden = !text;
  if (problem.textContent !== text) problem.textContent = text;
}

/** @param {unknown} error */
function describe(error) {
  if (error instanceof ApiError) return `${error.message} [${error.reason}]`;
  return `This node does not answer, so the page may be out of date. Open the dashboard of another node. (${error})`;
}

/** @param {boolean} isRefresh */
async function show(isRefresh) {
  clearTimeout(timer);
  const current = ++generation;
  const [name = "", query] = (location.hash.slice(1) || "health").split("?");
  const page = PAGES.get(name);
  if (!page) return location.replace("#health");
  for (const link of document.querySelectorAll("nav a")) {
    link.ariaCurrent = link.getAttribute("href") === `#${page.tab ?? name}` ? "page" : null;
  }
  if (!isRefresh) main.ariaBusy = "true";
  const result = await page.render(new URLSearchParams(query)).then(
    (children) => ({ children, error: null }),
    (error) => ({ children: null, error }),
  );
  if (current !== generation) return;
  main.ariaBusy = null;
  if (result.error?.reason === "UNAUTHENTICATED") return askForLogin(result.error);
  if (result.children || !isRefresh) update(main, h("main", {}, ...(result.children ?? [])));
  report(result.error ? describe(result.error) : "");
  logout.hidden = !token.get();
  if (page.refreshMs && result.error?.reason !== "FORBIDDEN") refreshIn(page.refreshMs);
}

/** A tab in the background sends no requests. @param {number} ms */
function refreshIn(ms) {
  timer = setTimeout(() => (document.hidden ? refreshIn(ms) : show(true)), ms);
}

/** @param {ApiError} error */
function askForLogin(error) {
  report(token.get() ? describe(error) : "");
  token.clear();
  logout.hidden = true;
  main.replaceChildren(...login());
  main.querySelector("input")?.focus();
}

/** Copies by selecting the text, because the clipboard API needs HTTPS. @param {Element} code */
function copy(code) {
  getSelection()?.selectAllChildren(code);
  document.execCommand("copy");
}

main.addEventListener("click", ({ target }) => {
  const code = target instanceof HTMLButtonElement && target.closest(".command")?.querySelector("code");
  if (code) copy(code);
});

main.addEventListener("submit", (event) => {
  event.preventDefault();
  const form = /** @type {HTMLFormElement} */ (event.target);
  const fields = /** @type {Record<string, string>} */ (Object.fromEntries(new FormData(form)));
  const page = form.dataset.page;
  if (page === undefined) {
    logIn(fields).then(
      () => show(false),
      (error) => report(describe(error)),
    );
  } else if (location.hash === address(page, fields)) show(false);
  else location.hash = address(page, fields);
});

logout.addEventListener("click", () => {
  token.clear();
  show(false);
});

addEventListener("hashchange", async ({ oldURL }) => {
  const pageOf = (/** @type {string} */ url) => new URL(url).hash.split("?")[0];
  // What was typed into the fields of one page must not appear in those of the next.
  if (pageOf(oldURL) !== pageOf(location.href)) main.replaceChildren();
  await show(false);
  if (document.activeElement === document.body) main.focus();
});

show(false);
