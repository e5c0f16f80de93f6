// Makes elements. Text stays text: nothing here, or elsewhere, parses markup.

const SVG = "http://www.w3.org/2000/svg";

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
    else element.setAttribute(name, value === true ? "" : value);
  }
  add(element, children);
  return element;
}

/** Append children, which may be lists, texts and numbers. */
export function add(element, ...children) {
  for (const child of children.flat(Infinity)) {
    if (child !== null && child !== undefined && child !== false) element.append(child);
  }
}

/** Replace all children. */
export function fill(element, ...children) {
  element.replaceChildren();
  add(element, ...children);
}

/** Show a notification, which screen readers announce. */
export function notify(text, isError = false) {
  const notice = document.getElementById("notice");
  fill(notice, h("p", { class: isError ? "error" : "" }, text));
  clearTimeout(notify.timer);
  notify.timer = setTimeout(() => fill(notice), isError ? 12_000 : 4_000);
}
