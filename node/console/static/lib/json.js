// Formats JSON as text. Numbers keep their written form, because JavaScript's numbers would lose digits.

import { h } from "./dom.js";

const TOKEN = /"(?:[^"\\]|\\.)*"|[-+0-9.eE]+|true|false|null|[{}[\]:,]/g;
const MAX_COLORED = 200_000; // characters

/** Whether a text is a JSON object or list. */
export function isJson(text) {
  if (!/^\s*[{[]/.test(text)) return false;
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** Return valid JSON as tokens with the space before each, indented by two. */
function* indented(text) {
  let depth = 0;
  let last = "";
  for (const [token] of text.matchAll(TOKEN)) {
    const closes = token === "}" || token === "]";
    if (closes) depth -= 1;
    const opened = last === "{" || last === "[";
    let space = "";
    if (last === ":") space = " ";
    else if (last === "," || (opened && !closes) || (closes && !opened)) space = `\n${"  ".repeat(Math.min(depth, 100))}`;
    if (token === "{" || token === "[") depth += 1;
    yield [last ? space : "", token];
    last = token;
  }
}

/** Return valid JSON with a line for each value. */
export function pretty(text) {
  return Array.from(indented(text), ([space, token]) => space + token).join("");
}

/** Return valid JSON as nodes with colors. */
export function colored(text) {
  if (text.length > MAX_COLORED) return pretty(text);
  const nodes = [];
  let plain = "";
  let string = null; // the last one: is it a name?
  const flush = () => {
    if (plain) nodes.push(plain);
    plain = "";
  };
  for (const [space, token] of indented(text)) {
    if (string && token === ":") string.className = "json-name";
    string = null;
    plain += space;
    if (/^[{}[\]:,]$/.test(token)) {
      plain += token;
      continue;
    }
    flush();
    const node = h("span", { class: token.startsWith('"') ? "json-string" : "json-value" }, token);
    if (token.startsWith('"')) string = node;
    nodes.push(node);
  }
  flush();
  return nodes;
}
