// Building and updating elements. Strings always become text nodes: nothing here parses markup.

/** @typedef {Node | string | number | null | undefined | false | unknown[]} Child Arrays hold children, at any depth. */

const HANDLERS = ["onclick", "oninput", "onchange", "onsubmit", "onpointermove", "onpointerleave"];
const SVG_TAGS = ["svg", "path"];

/** @param {Child[]} children @returns {Node[]} */
function nodes(children) {
  const present = children.flat(Infinity).filter((child) => (child || child === 0) && child !== true);
  return present.map((child) => (child instanceof Node ? child : document.createTextNode(String(child))));
}

/**
 * @param {string} selector A tag with classes: "span.badge.running".
 * @param {Record<string, any>} [attributes] Null and false ones are left out. `key` identifies the element for `patch`.
 * @param {...Child} children
 * @returns {any}
 */
export function el(selector, attributes = {}, ...children) {
  const [tag, ...classes] = selector.split(".");
  const element = SVG_TAGS.includes(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  if (classes.length) element.setAttribute("class", classes.join(" "));
  for (const [name, value] of Object.entries(attributes)) {
    if (HANDLERS.includes(name)) element[name] = value;
    else if (name === "style") Object.assign(element.style, value);
    else if (value != null && value !== false) element.setAttribute(name === "key" ? "data-key" : name, value);
  }
  element.append(...nodes(children));
  return element;
}

/** @param {any} old @param {any} fresh */
function update(old, fresh) {
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  for (const name of old.getAttributeNames()) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) === value) continue;
    // The content security policy forbids setting the style attribute.
    if (name === "style") old.style.cssText = value;
    else old.setAttribute(name, value);
  }
  for (const name of HANDLERS) old[name] = fresh[name];
  patch(old, [...fresh.childNodes]);
}

/**
 * Replaces the children of `parent`, but keeps matching elements, and with them focus, selection and scrolling.
 * @param {Element} parent @param {...Child} children
 */
export function patch(parent, ...children) {
  const identity = (/** @type {any} */ node) => `${node.nodeName} ${node.dataset?.key ?? ""}`;
  const unused = new Map();
  for (const old of parent.childNodes) {
    if (!unused.has(identity(old))) unused.set(identity(old), []);
    unused.get(identity(old)).push(old);
  }
  const wanted = nodes(children).map((fresh) => {
    const old = unused.get(identity(fresh))?.shift();
    if (old) update(old, fresh);
    return old ?? fresh;
  });
  for (const rest of unused.values()) for (const old of rest) old.remove();
  let next = parent.firstChild;
  for (const node of wanted) {
    if (node === next) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/** @param {string} id @returns {HTMLElement} */
export const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
