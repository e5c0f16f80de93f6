// A subject of the schema registry, with its versions.

import { all, call } from "../lib/api.js";
import { fill, h, refill } from "../lib/dom.js";
import { word } from "../lib/format.js";
import { colored, isJson } from "../lib/json.js";
import { address, remember } from "../lib/route.js";
import { copy } from "../lib/taking.js";
import { heading, live } from "../lib/view.js";

const EVERY_MS = 10_000;

export function showSchema(main, { path: [, subject], params, signal }) {
  const [text, about] = [h("div", {}), h("span", { class: "muted" })];
  const versions = h("select", { onchange: choose });
  let wanted = params.get("version"); // null: the latest
  let shown = null; // the schema

  function choose() {
    wanted = versions.value;
    remember(["schemas", subject], { version: wanted });
    shown = null;
    fill(about);
    fill(text, h("p", { class: "loading" }, "Loading…"));
    content.refresh();
  }

  async function load() {
    const asked = wanted;
    const subjects = await all("ListSubjects", "subjects", { prefix: subject }, signal);
    const numbers = subjects.find((one) => one.subject === subject)?.versions.map((one) => String(one.version)).reverse();
    if (!numbers) throw new Error("There is no such subject.");
    const version = numbers.includes(asked) ? asked : numbers[0];
    const { schema: found } = await call("GetSchema", { subject, version: Number(version) }, signal);
    if (asked !== wanted) return; // the next load follows at once
    refill(versions, numbers.map((one) => h("option", {}, one)));
    if (versions.value !== version) versions.value = version;
    if (JSON.stringify(found) !== JSON.stringify(shown)) draw(found);
    shown = found;
  }

  function draw({ id, schema }) {
    const uses = schema.references.map((one) =>
      h("li", {}, one.name, ": ", h("a", { href: address(["schemas", one.subject], { version: one.version }) }, `${one.subject} version ${one.version}`)),
    );
    fill(about, `${word(schema.type, "SCHEMA_TYPE_")}, id ${id}`);
    fill(
      text,
      uses.length ? [h("h2", {}, "Uses"), h("ul", {}, uses)] : null,
      h("pre", { tabindex: 0, class: "whole" }, isJson(schema.text) ? colored(schema.text) : schema.text),
    );
  }

  const button = h("button", { type: "button", onclick: () => shown && copy(shown.schema.text, "The schema") }, "Copy");
  const content = live([h("div", { class: "toolbar" }, h("label", { class: "check" }, "Version", versions), about, button), text], load, EVERY_MS, signal);
  fill(main, heading(subject), content);
}
