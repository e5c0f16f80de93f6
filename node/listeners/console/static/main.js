// Opens the page that the address names, and tracks the logged-in user.

import { call } from "./lib/api.js";
import { fill, h, notify } from "./lib/dom.js";
import { here } from "./lib/route.js";
import { startKeys } from "./lib/keys.js";
import { badge, failure } from "./lib/view.js";
import { showLogin } from "./views/login.js";
import { showGroup } from "./views/group.js";
import { showGroups } from "./views/groups.js";
import { showMirror } from "./views/mirror.js";
import { showMirrors } from "./views/mirrors.js";
import { showNode } from "./views/node.js";
import { showOverview } from "./views/overview.js";
import { showQueue } from "./views/queue.js";
import { showQueues } from "./views/queues.js";
import { showQuotas } from "./views/quotas.js";
import { showSchema } from "./views/schema.js";
import { showSchemas } from "./views/schemas.js";
import { showTopic } from "./views/topic.js";
import { showTopics } from "./views/topics.js";
import { showUsers } from "./views/users.js";

const PAGES = {
  "": showOverview,
  nodes: (main, state) => (state.path.length > 1 ? showNode : showOverview)(main, state),
  topics: (main, state) => (state.path.length > 1 ? showTopic : showTopics)(main, state),
  groups: (main, state) => (state.path.length > 1 ? showGroup : showGroups)(main, state),
  queues: (main, state) => (state.path.length > 1 ? showQueue : showQueues)(main, state),
  mirrors: (main, state) => (state.path.length > 1 ? showMirror : showMirrors)(main, state),
  schemas: (main, state) => (state.path.length > 1 ? showSchema : showSchemas)(main, state),
  quotas: showQuotas,
  users: showUsers,
};
const LINKS = [["", "Overview"], ["topics", "Topics"], ["groups", "Groups"], ["queues", "Queues"], ["mirrors", "Mirrors"], ["schemas", "Schemas"], ["quotas", "Quotas"], ["users", "Users"]];

const main = document.getElementById("main");
const header = document.getElementById("header");
let leaving = new AbortController();
let console_ = null; // the answer of GetConsole

function drawHeader(path) {
  const current = path[0] === "nodes" ? "" : (path[0] ?? "");
  const links = LINKS.filter(([name]) => name !== "users" || console_.may_describe_cluster).map(([name, text]) =>
    h("a", { href: `#/${name}`, "aria-current": current === name ? "page" : null }, text),
  );
  fill(
    header,
    h("a", { class: "brand", href: "#/" }, h("img", { src: "/static/icon.svg", alt: "", width: 26, height: 26 }), h("span", {}, "Penstock")),
    h("nav", { "aria-label": "Pages" }, links),
    h("div", { class: "whereabouts" }, console_ ? whereabouts() : null),
  );
}

function whereabouts() {
  const { cluster_id: cluster, node_id: node, user, access_control: guarded, has_session: canLeave } = console_;
  return [
    h("span", { class: "cluster", title: `Served by node ${node}` }, cluster),
    user ? badge(user) : null,
    canLeave ? h("button", { type: "button", onclick: logOut }, "Log out") : null,
    guarded && !user ? h("button", { type: "button", onclick: () => open({ login: true }) }, "Log in") : null,
  ];
}

async function logOut() {
  await call("Logout").catch((error) => notify(error.message, true));
  await open({ login: true });
}

/** Open the page of the present address, or the one to log in. */
async function open({ login = false } = {}) {
  leaving.abort();
  leaving = new AbortController();
  const { signal } = leaving;
  const { path, params } = here();
  try {
    console_ = await call("GetConsole", {}, signal);
  } catch (error) {
    if (!signal.aborted) fill(main, failure(error, () => open()));
    return;
  }
  if (signal.aborted) return;
  drawHeader(path);
  if (login) {
    showLogin(main, () => open());
    return;
  }
  const page = PAGES[path[0] ?? ""];
  if (page) await page(main, { path, params, signal, console: console_ });
  else fill(main, h("h1", {}, "There is no such page"), h("p", {}, h("a", { href: "#/" }, "Overview")));
  if (!signal.aborted && document.activeElement === document.body) main.focus({ preventScroll: true });
}

addEventListener("hashchange", () => {
  scrollTo(0, 0);
  open();
});
addEventListener("login-needed", () => {
  if (!main.querySelector(".login")) open({ login: true });
});
startKeys();
open();
