// Makes elements. Text stays text: nothing here, or elsewhere, parses markup.

const SVG = "http://www.w3.org/2000/svg";
// Control characters, and those that change the direction of the text around them or are not visible.
// biome-ignore lint/suspicious/noControlCharactersInRegex: they are what it looks for
const HIDDEN = /[\u0000-\u0008\u000b-\u001f\u007f-\u009f\u00ad\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u2069\ufeff]/g;
const SHOWN_ATTRIBUTES = new Set(["title", "aria-label"]);

/** Return an element. `props`: attributes, and functions `onclick` and the like. Children that are null are left out. */
export function h(tag, props, ...children) {
  return filled(document.createElement(tag), props, children);
}

/** Return an element of SVG. */
export function svg(tag, props, ...children) {
  return filled(document.createElementNS(SVG, tag), props, children);
}

function filled(element, props, children) {
  for (const [name, value] of Object.entries(props ?? {})) {
    if (value === null || value === undefined || value === false) continue;
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (name === "value") element.value = value;
    else if (SHOWN_ATTRIBUTES.has(name)) element.setAttribute(name, marked(String(value)));
    else element.setAttribute(name, value === true ? "" : value);
  }
  add(element, children);
  return element;
}

/** Append children, which may be lists, texts and numbers. Hidden characters in texts are marked. */
export function add(element, ...children) {
  for (const child of children.flat(Infinity)) {
    if (typeof child === "string") element.append(...shownIn(element, child));
    else if (child !== null && child !== undefined && child !== false) element.append(child);
  }
}

function shownIn(element, text) {
  if (element.localName === "textarea") return [text]; // its text is a value that is sent back
  return element.localName === "option" || element.namespaceURI === SVG ? [marked(text)] : visible(text);
}

/** Return a text with escapes for its hidden characters, for places that take no elements. */
export function marked(text) {
  return text.replace(HIDDEN, escaped);
}

/** Return a text as nodes in which hidden characters can be seen: they could make it look like another one. */
function visible(text) {
  const nodes = [];
  let at = 0;
  for (const found of text.matchAll(HIDDEN)) {
    nodes.push(text.slice(at, found.index), h("span", { class: "hidden-character" }, escaped(found[0])));
    at = found.index + 1;
    if (nodes.length > 2_000) return [...nodes, marked(text.slice(at))];
  }
  return [...nodes, text.slice(at)];
}

const escaped = (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`;

/** Replace all children. The keyboard's focus moves to the new element that stands for the one that had it. */
export function fill(element, ...children) {
  keepingFocus(element, () => {
    element.replaceChildren();
    add(element, ...children);
  });
}

/**
 * Do as `fill` with new children, but keep each child that is equal to the new one in its place, with its listeners. So a
 * selection stays, and screen readers do not say an alert again.
 */
export function refill(element, ...children) {
  const drawn = element.cloneNode();
  add(drawn, ...children);
  const [former, next] = [[...element.childNodes], [...drawn.childNodes]];
  keepingFocus(element, () => {
    for (const child of former.slice(next.length)) child.remove();
    next.forEach((child, at) => {
      if (!former[at]) element.append(child);
      else if (!former[at].isEqualNode(child)) former[at].replaceWith(child);
    });
  });
}

function keepingFocus(element, replace) {
  const focused = document.activeElement;
  if (focused === element || !element.contains(focused)) return replace();
  const ofItsKind = () => [...element.querySelectorAll(focused.localName)];
  const alike = (all) => all.filter((one) => identityOf(one) === identityOf(focused));
  const before = ofItsKind();
  replace();
  if (document.activeElement === focused) return undefined;
  const after = ofItsKind();
  const twins = alike(after);
  // The address of a link may hold a figure that has changed. Another button must never get the next key.
  const inItsPlace = focused.localName === "a" && after.length === before.length ? after[before.indexOf(focused)] : null;
  const heir = focused.isConnected ? focused : (twins[alike(before).indexOf(focused)] ?? twins[0] ?? inItsPlace);
  return heir?.focus({ preventScroll: true });
}

const identityOf = (element) => element.getAttribute("href") ?? element.getAttribute("aria-label") ?? element.textContent;

/** Return a message of a node, in which a command or a setting is between backticks, with these as code. */
export function withCode(message) {
  return message.split(/(?<=^|[\s(])`([^`]+)`(?=$|[\s.,;:)])/).map((part, at) => (at % 2 ? h("code", {}, part) : part));
}

/** Show a notification, which screen readers announce. */
export function notify(text, isError = false) {
  const notice = document.getElementById("notice");
  fill(notice, h("p", { class: isError ? "error" : "" }, text));
  clearTimeout(notify.timer);
  notify.timer = setTimeout(() => fill(notice), isError ? 12_000 : 4_000);
}
