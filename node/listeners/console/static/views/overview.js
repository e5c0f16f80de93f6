// The cluster: whether it is well, its nodes, and how much is written.

import { all, call } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { count, duration, plural, rate, word } from "../lib/format.js";
import { measure, sum } from "../lib/measures.js";
import { observe, sparkline, steps } from "../lib/rates.js";
import { badge, failure, guarded, heading, repeat } from "../lib/view.js";

const EVERY_MS = 5_000;
const MAX_PROBLEMS = 20;

export async function showOverview(main, { signal, console: where }) {
  const health = h("div", {}, h("p", { class: "loading" }, "Loading…"));
  const tiles = h("div", { class: "tiles" });
  const nodes = h("div", {});
  fill(main, heading("Overview"), health, tiles, h("h2", {}, "Nodes"), nodes);
  const state = { topics: [], groups: null, brokers: [], shares: new Map(), written: null };

  async function load() {
    const [brokers, summary, groups] = await Promise.all([
      call("ListBrokers", { page_size: 1000 }, signal),
      call("SummarizeTopics", { include_internal: true }, signal),
      all("ListGroups", "groups", {}, signal),
    ]);
    state.topics = summary.topics;
    state.groups = groups;
    state.shares = new Map(summary.nodes.map((share) => [share.node_id, share]));
    drawTiles(tiles, state, brokers.brokers);
    drawNodes(nodes, brokers, state.shares, where);
  }

  async function check() {
    const found = await call("GetHealth", {}, signal).catch((error) => {
      if (error.status === 403) return null;
      throw error;
    });
    drawHealth(health, found);
  }

  async function count_() {
    const measures = await measure(state.topics.filter((topic) => !topic.internal), signal);
    const ends = sum(Array.from(measures.values(), (one) => sum(one.ends.filter((offset) => offset >= 0))));
    if (Array.from(measures.values()).every((one) => one.isWhole)) state.written = observe("all topics", ends);
    drawTraffic(tiles, state);
  }

  const isThere = await guarded(health, () => Promise.all([load(), check()]), () => showOverview(main, { signal, console: where }));
  if (!isThere) return;
  await repeat(async () => {
    try {
      await Promise.all([load(), check(), count_()]);
    } catch (error) {
      if (!signal.aborted) fill(health, failure(error));
      throw error;
    }
  }, EVERY_MS, signal);
}

function healthLine(line, at, lines) {
  const age = line.age_ms === undefined ? "" : ` (for ${line.is_older ? "more than " : ""}${duration(Number(line.age_ms))})`;
  const isLast = lines[at + 1]?.reason !== line.reason;
  const advice = (name, text) => h("div", { class: "advice" }, `${name}: `, text.split("`").map((part, i) => (i % 2 ? h("code", {}, part) : part)));
  return h(
    "li",
    { class: line.is_warning ? "warning" : "" },
    h("strong", {}, word(line.reason, "")), age, ": ", line.message,
    isLast && line.effect ? [advice("For clients", line.effect), advice("What helps", line.remedy)] : null,
  );
}

function drawHealth(element, found) {
  if (!found) {
    fill(element);
    return;
  }
  const items = found.lines.map(healthLine);
  const problems = found.lines.filter((line) => !line.is_warning).length;
  const kind = problems ? "bad" : items.length ? "warn" : "good";
  const text = problems ? plural(problems, "problem") : "The cluster is healthy";
  const rest = items.length - MAX_PROBLEMS;
  fill(
    element,
    h("section", { class: `health ${kind}`, "aria-label": "Health" }, h("h2", {}, text), items.length
      ? h("ul", {}, items.slice(0, MAX_PROBLEMS), rest > 0 ? h("li", {}, `and ${count(rest)} more`) : null)
      : null),
  );
}

function tile(name, value, note, href, ...more) {
  const content = [h("span", { class: "name" }, name), h("span", { class: "value" }, value), h("span", { class: "note" }, note), more];
  return href ? h("a", { class: "tile", href }, content) : h("div", { class: "tile" }, content);
}

function drawTiles(element, state, brokers) {
  const own = state.topics.filter((topic) => !topic.internal);
  const up = brokers.filter((broker) => !broker.fenced).length;
  const active = state.groups.filter((group) => group.members).length;
  const traffic = element.querySelector(".traffic") ?? h("div", { class: "tile traffic" });
  fill(
    element,
    tile("Nodes", count(up), up === brokers.length ? "all serve" : `${count(brokers.length - up)} down`),
    tile("Topics", count(own.length), plural(sum(own.map((topic) => topic.partitions)), "partition"), "#/topics"),
    tile("Groups", count(state.groups.length), `${count(active)} with members`, "#/groups"),
    traffic,
  );
  if (!traffic.childNodes.length) drawTraffic(element, state);
}

function drawTraffic(element, state) {
  const traffic = element.querySelector(".traffic");
  if (!traffic) return;
  const speed = state.written === null ? "…" : rate(state.written);
  fill(
    traffic,
    h("span", { class: "name" }, "Records written"),
    h("span", { class: "value" }, speed),
    h("span", { class: "note" }, "in the last minute"),
    sparkline(steps("all topics")),
  );
}

function drawNodes(element, answer, shares, where) {
  const rows = answer.brokers.map((broker) => {
    const share = shares.get(broker.node_id) ?? { leaders: 0, replicas: 0 };
    const store = word(broker.store_state, "STORE_STATE_");
    const state = broker.fenced ? badge("down", "bad") : broker.draining ? badge("leaving", "warn") : badge("serves", "good");
    return h(
      "tr",
      {},
      h("th", { scope: "row" }, `Node ${broker.node_id}`, " ", broker.node_id === answer.controller ? badge("controller") : null),
      h("td", {}, state),
      h("td", { class: "mono" }, `${broker.host.includes(":") ? `[${broker.host}]` : broker.host}:${broker.port}`),
      h("td", {}, broker.rack || "–"),
      h("td", { class: "number" }, count(share.leaders)),
      h("td", { class: "number" }, count(share.replicas)),
      h("td", {}, store === "ok" || store === "unspecified" ? "ok" : badge(store, store === "full" ? "bad" : "warn")),
      h(
        "td",
        {},
        broker.version,
        broker.commit ? h("span", { class: "mono muted" }, ` ${broker.commit}`) : null,
        broker.node_id === where.node_id ? h("span", { class: "muted" }, " (this one)") : null,
      ),
    );
  });
  const names = ["Node", "State", "Address", "Rack", "Leads", "Replicas", "Store", "Version"];
  fill(
    element,
    h("div", { class: "scrolling" }, h("table", {},
      h("caption", { class: "unseen" }, "Nodes"),
      h("thead", {}, h("tr", {}, names.map((name) => h("th", { scope: "col", class: ["Leads", "Replicas"].includes(name) ? "number" : "" }, name)))),
      h("tbody", {}, rows))),
  );
}
