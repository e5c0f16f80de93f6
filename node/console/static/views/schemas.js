// All subjects of the schema registry.

import { all } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { word } from "../lib/format.js";
import { address, remember } from "../lib/route.js";
import { Table } from "../lib/table.js";
import { heading, live } from "../lib/view.js";

const EVERY_MS = 10_000;
const MS_PER_SUBJECT = 5; // long lists are loaded less often

export function showSchemas(main, { params, signal }) {
  const search = h("input", { type: "search", placeholder: "Search subjects", "aria-label": "Search subjects", "data-key": "/", value: params.get("q") ?? "" });
  const table = new Table(
    "Subjects",
    [
      { name: "Subject", sort: (one) => one.subject, cell: (one) => h("a", { href: address(["schemas", one.subject]) }, h("bdi", {}, one.subject)) },
      { name: "Format", sort: (one) => one.versions.at(-1).type, cell: (one) => word(one.versions.at(-1).type, "SCHEMA_TYPE_") },
      { name: "Latest version", class: "number", sort: (one) => one.versions.at(-1).version, cell: (one) => one.versions.at(-1).version },
      { name: "Id", class: "number", sort: (one) => one.versions.at(-1).id, cell: (one) => one.versions.at(-1).id },
      { name: "Compatibility", cell: (one) => (one.compatibility.endsWith("UNSPECIFIED") ? h("span", { class: "muted" }, "default") : word(one.compatibility, "COMPATIBILITY_")) },
    ],
    { none: "No schemas are registered. Producers with a schema register theirs." },
  );
  const load = async () => table.update(await all("ListSubjects", "subjects", {}, signal));
  const everyMs = () => Math.max(EVERY_MS, MS_PER_SUBJECT * table.items.length);
  const filter = () => table.search(search.value, (one) => one.subject);
  search.addEventListener("input", () => {
    filter();
    remember(["schemas"], { q: search.value });
  });
  filter();
  fill(main, heading("Schemas"), h("div", { class: "toolbar" }, search), live(table.element, load, everyMs, signal));
}
