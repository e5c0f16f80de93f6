// Keys that work on every page. Pages add their own with `data-key` on an element that the key clicks or focuses.

import { h } from "./dom.js";

const GO = { o: "", t: "topics", g: "groups", q: "queues", m: "mirrors", s: "schemas", u: "users" };
const HELP = [
  ["/", "search on this page"],
  ["g o, g t, g g, g q, g m, g s, g u", "overview, topics, groups, queues, mirrors, schemas, users"],
  ["j, k", "next and previous record"],
  ["Enter", "open the record, or run the search"],
  ["Esc", "close"],
  ["?", "this list"],
];

export function startKeys() {
  let isGoing = false;
  addEventListener("keydown", (event) => {
    if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog[open]")) return;
    if (event.target.matches("input, select, textarea")) {
      if (event.key === "Escape") event.target.blur();
      return;
    }
    if (isGoing && event.key in GO) {
      location.hash = `#/${GO[event.key]}`;
      isGoing = false;
      return;
    }
    isGoing = event.key === "g";
    if (event.key === "?") help();
    const found = Array.from(document.querySelectorAll("[data-key]")).find((one) => one.dataset.key === event.key);
    if (!found) return;
    event.preventDefault();
    if (found.matches("input")) {
      found.focus();
      found.select();
    } else found.click();
  });
}

function help() {
  const rows = HELP.map(([keys, text]) => h("tr", {}, h("th", { scope: "row" }, h("kbd", {}, keys)), h("td", {}, text)));
  const dialog = h(
    "dialog",
    { "aria-label": "Keys" },
    h("h2", {}, "Keys"),
    h("table", { class: "keys" }, h("tbody", {}, rows)),
    h("div", { class: "buttons" }, h("button", { type: "button", onclick: () => dialog.close() }, "Close")),
  );
  dialog.addEventListener("close", () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
}
