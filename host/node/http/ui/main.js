// Renders the page that the URL fragment names, and refreshes it periodically.

import { ApiError, admin, answers, isFromNode, token } from "./api.js";
import { backups } from "./backups.js";
import { data } from "./data.js";
import { address, h, toned, update } from "./dom.js";
import { clock } from "./format.js";
import { clusterName, forgetIdentity, forgetTrouble, identify } from "./header.js";
import { health } from "./health.js";
import { history } from "./history.js";
import { key } from "./key.js";
import { keyspaces } from "./keyspaces.js";
import { logIn, login, logOut } from "./login.js";
import { nodes } from "./nodes.js";
import { plugins } from "./plugins.js";
import { ring } from "./ring.js";

/**
 * @typedef {object} Page
 * @property {(query: URLSearchParams, identity: AdminApi["identity"]) => Promise<import("./dom.js").Child[]>} render
 * @property {number} [refreshMs]
 * @property {string} [tab] the page whose link is marked instead
 * @property {boolean} [observe] whether the page needs the right `observe`
 */

/** Pages that read user data don't refresh: each read counts in rate limits and in the audit log. */
const PAGES = new Map(
  /** @type {[string, Page][]} */ ([
    ["health", { render: health, refreshMs: 1000, observe: true }],
    ["nodes", { render: nodes, refreshMs: 2000, observe: true }],
    ["ring", { render: ring, refreshMs: 3000 }],
    ["keyspaces", { render: keyspaces, refreshMs: 2000 }],
    ["data", { render: data }],
    ["key", { render: key, tab: "data" }],
    ["plugins", { render: plugins, refreshMs: 5000, observe: true }],
    ["backups", { render: backups, refreshMs: 2000, observe: true }],
    ["history", { render: history, refreshMs: 5000, observe: true }],
  ]),
);

/** How often a page that does not refresh checks that its node still answers. */
const CHECK_MS = 5000;
/** A load that takes longer marks the page as out of date. A diagnosis waits up to 2 seconds for other nodes. */
const PATIENCE_MS = 5000;
/** The number of other nodes whose dashboards the page offers when its own node does not answer. */
const OTHERS_MAX = 5;

const element = (/** @type {string} */ selector) => /** @type {HTMLElement} */ (document.querySelector(selector));
const [main, problem] = [element("main"), element("#problem")];

/** Counts the calls of `show`, so that a late response never replaces a newer page. */
let generation = 0;
/** @type {number | undefined} */
let timer;
/** What the node last answered for this page. Null: nothing yet. @type {{at: number, error?: ApiError} | null} */
let outcome = null;
/** The members besides the node that serves the page. @type {Member[]} */
let others = [];
let asksForLogin = false;

/**
 * Shows a problem above the page, and greys out what the page still shows.
 * @param {import("./dom.js").Child[]} parts
 */
function report(...parts) {
  problem.hidden = parts.length === 0;
  update(problem, h("div", {}, ...parts));
  main.classList.toggle("stale", parts.length > 0 && !asksForLogin);
}

/** @param {unknown} error */
function reportError(error) {
  if (isFromNode(error)) return report(h("p", {}, `${error.message} [${error.reason}]`));
  const links = others.map(({ node, http_address }) => {
    return h("a", { href: `//${http_address}/ui/${location.hash}` }, `n${node}`);
  });
  const age =
    outcome && !outcome.error ? `What you see below is from ${clock(outcome.at)} UTC, and is not current. ` : "";
  forgetTrouble();
  document.title = "No answer · my-key-store";
  report(
    h("h2", {}, toned("critical", "This node does not answer")),
    h("p", {}, age, "The page keeps trying. ", h("span", { class: "quiet" }, `(${error})`)),
    h("p", {}, "The rest of the cluster may be well. Open the dashboard of another node. ", ...links),
  );
}

/**
 * Says why a page is late or has failed, and blames the node only if it fails a check too. A read of data waits for
 * other nodes, so it can time out on a node that is well.
 * @param {unknown} error
 */
async function diagnose(error) {
  if (isFromNode(error) || !(await answers(PATIENCE_MS))) return error;
  const message =
    `This node answers, but it has not delivered the data of this page (${error}). ` +
    "It may be waiting for other nodes: see Health or `mks status`, then reload the page.";
  return new ApiError({ reason: "INCOMPLETE", message });
}

/** @type {(name: string, identity: AdminApi["identity"]) => void} */
function markLinks(name, { observes }) {
  for (const link of /** @type {NodeListOf<HTMLAnchorElement>} */ (document.querySelectorAll("nav a"))) {
    link.ariaCurrent = link.hash === `#${name}` ? "page" : null;
    link.hidden = !observes && Boolean(PAGES.get(link.hash.slice(1))?.observe);
  }
}

/**
 * Asks the node for all that the page shows, and returns the function that shows it.
 * @param {AdminApi["identity"]} identity
 */
async function load(identity) {
  const [name = "", query] = (location.hash.slice(1) || "health").split("?");
  const page = PAGES.get(name);
  if (!page || (page.observe && !identity.observes)) {
    return () => location.replace(identity.observes ? "#health" : "#data");
  }
  markLinks(page.tab ?? name, identity);
  const isDue = !outcome || (page.refreshMs && outcome.error?.reason !== "FORBIDDEN");
  if (!outcome) rememberOthers(identity.node);
  const children = isDue ? await page.render(new URLSearchParams(query), identity) : null;
  return () => {
    if (children) {
      update(main, h("main", {}, ...children));
      outcome = { at: Date.now() };
    }
    const headline = (main.querySelector(".verdict h1") ?? document.querySelector("#outage .tone"))?.textContent;
    document.title = [headline, clusterName(identity), "my-key-store"].filter(Boolean).join(" · ");
    if (outcome?.error) reportError(outcome.error);
    else report();
  };
}

/** @param {string} me */
async function rememberOthers(me) {
  // The page itself reports a node that does not answer.
  const answer = await admin("members").catch(() => null);
  if (!answer) return;
  const candidates = answer.members.filter(({ node, http_address }) => node !== me && http_address);
  // If all seem to be down, this node may be the one that is cut off.
  const living = candidates.filter(({ alive }) => alive);
  others = (living.length > 0 ? living : candidates).slice(0, OTHERS_MAX);
}

/** @param {unknown} error */
function fail(error) {
  if (error instanceof ApiError && error.reason === "UNAUTHENTICATED") return askForLogin(error);
  if (!outcome) main.replaceChildren();
  if (isFromNode(error) && !outcome) outcome = { at: Date.now(), error };
  reportError(error);
}

/**
 * Loads the page, and returns the function that shows it or its error.
 * @param {(cause: unknown) => void} onLate is called if the load takes long
 */
async function loadPatiently(onLate) {
  let hasAnswered = false;
  let hasEnded = false;
  const causeOf = async (/** @type {unknown} */ error) => (hasAnswered ? diagnose(error) : error);
  const patience = setTimeout(async () => {
    const cause = await causeOf(`no answer for ${PATIENCE_MS / 1000} s`);
    if (!hasEnded) onLate(cause);
  }, PATIENCE_MS);
  try {
    const identity = await identify();
    hasAnswered = true;
    return await load(identity);
  } catch (error) {
    const cause = await causeOf(error);
    return () => fail(cause);
  } finally {
    hasEnded = true;
    clearTimeout(patience);
  }
}

/** @param {boolean} isRefresh */
async function show(isRefresh) {
  clearTimeout(timer);
  const current = ++generation;
  asksForLogin = false;
  if (!isRefresh) [outcome, main.ariaBusy] = [null, "true"];
  const finish = await loadPatiently((cause) => current === generation && reportError(cause));
  if (current !== generation) return;
  main.ariaBusy = null;
  finish();
  const page = PAGES.get(location.hash.slice(1).split("?")[0] || "health");
  if (!asksForLogin) timer = setTimeout(() => document.hidden || show(true), page?.refreshMs ?? CHECK_MS);
}

/** @param {ApiError} error */
function askForLogin(error) {
  [asksForLogin, outcome] = [true, null];
  if (token.get()) reportError(error);
  else report();
  token.clear();
  forgetIdentity();
  document.title = "Log in · my-key-store";
  main.replaceChildren(...login());
  main.querySelector("input")?.focus();
}

/** Copies by selecting the text, because the clipboard API needs HTTPS. @param {Element} code */
function copy(code) {
  getSelection()?.selectAllChildren(code);
  document.execCommand("copy");
}

document.addEventListener("click", ({ target }) => {
  if (!(target instanceof HTMLButtonElement)) return;
  const code = target.closest(".command")?.querySelector("code");
  if (code) copy(code);
  if (target.id === "logout") leave();
});

main.addEventListener("submit", (event) => {
  event.preventDefault();
  const form = /** @type {HTMLFormElement} */ (event.target);
  const fields = /** @type {Record<string, string>} */ (Object.fromEntries(new FormData(form)));
  const page = form.dataset.page;
  if (page === undefined) logIn(fields).then(enter, reportError);
  else if (location.hash === address(page, fields)) show(false);
  else location.hash = address(page, fields);
});

/** The tab forgets its token even if the cluster can't end the login. */
async function leave() {
  const failure = await logOut().catch((error) => error);
  token.clear();
  await show(false);
  if (failure) report(h("p", {}, `The login stays valid for up to an hour, outside this tab: ${failure.message}`));
}

/** Removes the login's fields first, so that the next page does not reuse one with a password in it. */
function enter() {
  main.replaceChildren();
  show(false);
}

addEventListener("hashchange", async ({ oldURL }) => {
  const pageOf = (/** @type {string} */ url) => new URL(url).hash.split("?")[0] || "#health";
  // What was typed into the fields of one page must not appear in those of the next.
  if (pageOf(oldURL) !== pageOf(location.href)) main.replaceChildren();
  await show(false);
  // Fields that the user has changed would otherwise not follow a link or the browser's history.
  for (const form of main.querySelectorAll("form")) form.reset();
  if (!main.contains(document.activeElement) || document.activeElement?.matches(".table a, #found a")) scrollTo(0, 0);
  if (document.activeElement === document.body) main.focus({ preventScroll: true });
});

// A hidden tab sends no requests, so what it shows is old when it returns.
document.addEventListener("visibilitychange", () => {
  if (document.hidden || asksForLogin) return;
  main.ariaBusy = "true";
  show(true);
});

show(false);
