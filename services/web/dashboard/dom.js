// Builds and updates the page's elements. All text goes in as text.

/** @param {string} selector */
export function find(selector) {
  const found = document.querySelector(selector);
  if (!(found instanceof HTMLElement)) throw new Error(`the page lacks ${selector}`);
  return found;
}

/**
 * @param {string} tag
 * @param {string} className
 * @param {...(Node | string)} children
 */
export function make(tag, className, ...children) {
  const element = Object.assign(document.createElement(tag), { className });
  element.append(...children);
  return element;
}

/**
 * A bar that is filled to `share`, with a text beside it.
 * @param {number} share
 * @param {string} text
 * @param {string} level
 */
export function fill(share, text, level = "") {
  const bar = make("div", level);
  bar.style.width = `${100 * share}%`;
  return make("div", "fill", make("div", "bar", bar), make("span", "", text));
}

/**
 * Gives an element of a list an identity, so that `write` keeps it when others come and go.
 * @param {string | number} key
 * @param {HTMLElement} element
 */
export function keyed(key, element) {
  element.dataset.key = String(key);
  return element;
}

/** @param {Node} node */
const identity = (node) => `${node.nodeName} ${node instanceof HTMLElement ? node.dataset.key : ""}`;

/**
 * Changes the children of `parent` into `wanted`. A node that stays is never moved, because that ends a selection.
 * @param {Node} parent
 * @param {Node[]} wanted
 */
function updateChildren(parent, wanted) {
  const rest = [...parent.childNodes];
  for (const node of wanted) {
    const at = rest.findIndex((child) => identity(child) === identity(node));
    if (at === -1) {
      parent.insertBefore(node, rest[0] ?? null);
      continue;
    }
    const [old, ...skipped] = rest.splice(0, at + 1).reverse();
    for (const child of skipped) child.remove();
    if (!old.isEqualNode(node)) updateNode(old, node);
  }
  for (const child of rest) child.remove();
}

/**
 * @param {Node} old
 * @param {Node} node
 */
function updateNode(old, node) {
  if (!(old instanceof HTMLElement && node instanceof HTMLElement)) {
    old.nodeValue = node.nodeValue;
    return;
  }
  for (const name of new Set([...old.getAttributeNames(), ...node.getAttributeNames()])) {
    const value = node.getAttribute(name);
    if (value === null) old.removeAttribute(name);
    // The content security policy forbids setting this attribute.
    else if (name === "style") old.style.cssText = value;
    else old.setAttribute(name, value);
  }
  updateChildren(old, [...node.childNodes]);
}

/**
 * Sets the content of an element. Text that is the same stays selected, and is not read aloud again.
 * @param {string} selector
 * @param {...(Node | string)} children
 */
export function write(selector, ...children) {
  updateChildren(find(selector), [...make("div", "", ...children.filter((child) => child !== "")).childNodes]);
}
