// Builds elements. Strings always become text nodes, so no key or value is ever parsed as HTML.

/** @typedef {Node | string | number | false | null | undefined} Child */
/** @typedef {Record<string, string | number | boolean>} Attributes */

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

/** @type {(tone: string, text: string) => HTMLElement} */
export const toned = (tone, text) => h("span", { class: `tone ${tone}` }, text);

/** @type {(text: string, input: Attributes) => HTMLElement} */
export const field = (text, input) => h("label", {}, text, h("input", input));

/** The URL fragment of a page. The fragment holds all state of the page. */
/** @type {(page: string, query: Record<string, string>) => string} */
export const address = (page, query) => `#${page}?${new URLSearchParams(query)}`;

/**
 * A table that scrolls sideways on narrow screens, also by keyboard.
 * @param {string} label
 * @param {string[]} header
 * @param {Child[][]} rows
 */
export function table(label, header, rows) {
  const head = h("tr", {}, ...header.map((name) => h("th", { scope: "col" }, name)));
  const body = rows.map((cells) => h("tr", {}, ...cells.map((cell) => h("td", {}, cell))));
  const whole = h("table", {}, h("thead", {}, head), h("tbody", {}, ...body));
  return h("div", { class: "table", role: "region", "aria-label": label, tabindex: 0 }, whole);
}

/**
 * Makes the children of `shown` equal to those of `wanted`. Reuses DOM nodes, to keep the focus and the selection.
 * @param {Element} shown
 * @param {Element} wanted
 */
export function update(shown, wanted) {
  const children = [...wanted.childNodes];
  children.forEach((next, at) => {
    const old = shown.childNodes[at];
    if (!old) shown.append(next);
    else if (old.isEqualNode(next)) return;
    else if (old instanceof Element && next instanceof Element && old.tagName === next.tagName) {
      for (const { name } of [...old.attributes]) if (!next.hasAttribute(name)) old.removeAttribute(name);
      for (const { name, value } of next.attributes) old.setAttribute(name, value);
      update(old, next);
    } else old.replaceWith(next);
  });
  while (shown.childNodes.length > children.length) shown.lastChild?.remove();
}
