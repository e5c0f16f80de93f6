// The quotas of prefixes, with their usage. A team sees those of its own topics.

import { call } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { bytes, count } from "../lib/format.js";
import { remember } from "../lib/route.js";
import { Table } from "../lib/table.js";
import { badge, heading, known, live } from "../lib/view.js";

const EVERY_MS = 5_000;
const WARNING_PERCENT = 80;

const formatOf = (quota) => (quota.key === "stored_bytes" ? bytes : count);
const percentOf = (quota) => (Number(quota.used ?? 0) ? (100 * Number(quota.used)) / Number(quota.limit) : 0);
const hasShare = (quota) => quota.used !== undefined && Number(quota.limit) > 0;
const exact = (quota, number) => h("span", { title: number === undefined ? null : count(BigInt(number)) }, known(number, formatOf(quota)));
const COLUMNS = [
  { name: "Prefix", class: "name", sort: (quota) => quota.prefix, cell: (quota) => h("bdi", {}, quota.prefix) },
  { name: "Limit", sort: (quota) => quota.key, cell: (quota) => quota.key },
  { name: "State", sort: (quota) => -percentOf(quota), cell: stateOf },
  { name: "Used", class: "number", cell: (quota) => exact(quota, quota.used) },
  { name: "Quota", class: "number", cell: (quota) => exact(quota, quota.limit) },
  { name: "Share", class: "number", sort: percentOf, cell: (quota) => (hasShare(quota) ? `${count(Math.floor(percentOf(quota)))} %` : "–") },
];

export function showQuotas(main, { params, signal }) {
  const search = h("input", { type: "search", placeholder: "Search quotas", "aria-label": "Search quotas", "data-key": "/", value: params.get("q") ?? "" });
  const table = new Table("Quotas", COLUMNS, { none: "No prefix that you may see has a quota. Set one with: penstock quota set stored_bytes=200G --prefix ads." });

  function filter() {
    table.search(search.value, (quota) => `${quota.prefix} ${quota.key}`);
    remember(["quotas"], { q: search.value });
  }

  async function load() {
    table.update((await call("ListPrefixQuotas", {}, signal)).quotas);
  }

  search.addEventListener("input", filter);
  filter();
  fill(main, heading("Quotas"), h("div", { class: "toolbar" }, search), live(table.element, load, EVERY_MS, signal));
}

function stateOf(quota) {
  if (quota.used === undefined) return badge("not measured yet");
  if (percentOf(quota) >= 100) return badge("reached", "bad");
  if (!Number(quota.limit)) return badge("none allowed");
  return percentOf(quota) >= WARNING_PERCENT ? badge("near", "warn") : badge("has room", "good");
}
