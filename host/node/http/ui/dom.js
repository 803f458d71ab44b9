// Builds elements. Strings always become text nodes, so no key or value is ever parsed as HTML.

/** @typedef {Node | string | number | false | null | undefined} Child */
/** @typedef {Record<string, string | number | boolean>} Attributes */

/** Characters of a cell that identify its row. */
const KEY_MAX = 200;

/**
 * @template {Element} E
 * @param {E} element
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== false) element.setAttribute(name, value === true ? "" : String(value));
  }
  for (const child of children) {
    if (child || child === 0) element.append(child instanceof Node ? child : String(child));
  }
  return element;
}

/** @type {(tag: string, attributes?: Attributes, ...children: Child[]) => HTMLElement} */
export const h = (tag, attributes = {}, ...children) => fill(document.createElement(tag), attributes, children);

/** @type {(tag: string, attributes?: Attributes, ...children: Child[]) => SVGElement} */
export const svg = (tag, attributes = {}, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/** @param {Child[]} children */
export const quiet = (...children) => h("p", { class: "quiet" }, ...children);

/** The shape and the sign of each tone, so that no state depends on colour alone. */
const SIGNS = new Map([
  ["ok", ["M12 1a11 11 0 1 0 .01 0Z", "M7 12.5l3.4 3.4L17 8.8"]],
  ["warning", ["M10.3 2.6a2 2 0 0 1 3.4 0l9.6 16.6a2 2 0 0 1-1.7 3H2.4a2 2 0 0 1-1.7-3Z", "M12 8.5v5.2M12 18v.01"]],
  ["critical", ["M7.4 1h9.2L23 7.4v9.2L16.6 23H7.4L1 16.6V7.4Z", "M8.2 8.2l7.6 7.6M15.8 8.2l-7.6 7.6"]],
  ["note", ["M12 1a11 11 0 1 0 .01 0Z", "M12 11.5v5.5M12 7v.01"]],
]);

/** @param {string} tone */
export function icon(tone) {
  const paths = (SIGNS.get(tone) ?? []).map((d) => svg("path", { d }));
  return svg("svg", { class: `icon ${tone}`, viewBox: "0 0 24 24", "aria-hidden": "true" }, ...paths);
}

/** @type {(tone: string, text: string) => HTMLElement} */
export const toned = (tone, text) => h("span", { class: `tone ${tone}` }, icon(tone), text);

/** A text with a small bar. @type {(share: number, text: string) => HTMLElement} */
export function meter(share, text) {
  const bar = svg("rect", { width: `${Math.min(100, Math.ceil(100 * share))}%`, height: "100%" });
  return h("span", { class: "meter" }, text, svg("svg", { "aria-hidden": "true" }, bar));
}

/** @type {(text: string, input: Attributes) => HTMLElement} */
export const field = (text, input) => h("label", {}, text, h("input", input));

/** The URL fragment of a page. The fragment holds all state of the page. */
/** @type {(page: string, query: Record<string, string>) => string} */
export const address = (page, query) => `#${page}?${new URLSearchParams(query)}`;

/**
 * A table that scrolls sideways on narrow screens, also by keyboard. The text of its first cell identifies a row.
 * @param {string} label
 * @param {string[]} header A name that begins with `#` marks a column of numbers.
 * @param {Child[][]} rows
 */
export function table(label, header, rows) {
  const align = (/** @type {number} */ at) => ({ class: header[at]?.startsWith("#") ? "number" : false });
  const head = header.map((name, at) => h("th", { scope: "col", ...align(at) }, name.replace(/^#/, "")));
  const body = rows.map((cells) => {
    const all = cells.map((cell, at) => h("td", align(at), cell));
    return h("tr", { "data-key": all[0]?.textContent?.slice(0, KEY_MAX) ?? "" }, ...all);
  });
  const whole = h("table", {}, h("thead", {}, h("tr", {}, ...head)), h("tbody", {}, ...body));
  return h("div", { class: "table", role: "region", "aria-label": label, tabindex: 0 }, whole);
}

/** Nodes with equal identities stand for the same thing in two renderings of a page. @param {Node} node */
function identity(node) {
  if (!(node instanceof Element)) return node.nodeName;
  return `${node.tagName} ${node.getAttribute("data-key") ?? node.getAttribute("aria-label") ?? ""}`;
}

/** @type {(old: ChildNode, next: ChildNode) => ChildNode} */
function patch(old, next) {
  if (old.isEqualNode(next)) return old;
  if (old instanceof Element && next instanceof Element) {
    // The user opens and closes a <details>.
    for (const { name } of [...old.attributes])
      if (name !== "open" && !next.hasAttribute(name)) old.removeAttribute(name);
    for (const { name, value } of next.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    update(old, next);
  } else old.nodeValue = next.nodeValue;
  return old;
}

/**
 * Makes the children of `shown` equal to those of `wanted`. Reuses DOM nodes, to keep the focus, the selection and
 * scroll positions. Give `data-key` to elements that come, go or change their order.
 * @param {Element} shown
 * @param {Element} wanted
 */
export function update(shown, wanted) {
  /** @type {Map<string, ChildNode[]>} */
  const unused = new Map();
  for (const old of [...shown.childNodes].reverse()) {
    if (!unused.get(identity(old))?.push(old)) unused.set(identity(old), [old]);
  }
  const children = [...wanted.childNodes].map((next) => {
    const old = unused.get(identity(next))?.pop();
    return old ? patch(old, next) : next;
  });
  for (const old of [...unused.values()].flat()) old.remove();
  // A node that moves loses the focus and the selection, so its siblings move around it.
  const holding = (/** @type {Node | null} */ node) => children.find((child) => child.contains(node));
  const pinned = holding(document.activeElement) ?? holding(getSelection()?.anchorNode ?? null);
  let place = shown.firstChild;
  for (const child of children) {
    if (child === place || child === pinned) place = child.nextSibling;
    else shown.insertBefore(child, place);
  }
}
