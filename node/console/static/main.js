// Opens the page that the address names, and tracks the logged-in user.

import { call } from "./lib/api.js";
import { fill, h, notify } from "./lib/dom.js";
import { startHeartbeat } from "./lib/heartbeat.js";
import { here } from "./lib/route.js";
import { startKeys } from "./lib/keys.js";
import { badge, live } from "./lib/view.js";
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
import { forgetNodes, setOwnNode, watchNodes } from "./views/silent_nodes.js";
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
const OPEN_AGAIN_MS = 3_000;
const LOGOUT_MS = 5_000;

const main = document.getElementById("main");
const header = document.getElementById("header");
let leaving = new AbortController();
let console_ = null; // the answer of GetConsole

function drawHeader(path) {
  const current = path[0] === "nodes" ? "" : (path[0] ?? "");
  const links = LINKS.filter(([name]) => name !== "users" || console_?.may_describe_cluster).map(([name, text]) =>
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
    guarded && !user ? h("button", { type: "button", onclick: openLogin }, "Log in") : null,
  ];
}

async function logOut() {
  try {
    await call("Logout", {}, undefined, LOGOUT_MS);
  } catch (error) {
    notify(`Logging out has failed, so you may still be logged in. ${error.message}`, true);
    return;
  }
  openLogin();
}

/** End all that the present page does. Return the signal of the next one. */
function leave() {
  leaving.abort();
  leaving = new AbortController();
  startHeartbeat(leaving.signal, followUser);
  return leaving.signal;
}

/** A session may end at any time, and another tab may begin one. */
function followUser(answer) {
  setOwnNode(answer.node_id);
  if (!console_ || answer.user === console_.user) return;
  forgetUser();
  if (answer.user) open();
  else openLogin();
}

/** Remove all that a user has left beside the page. */
function forgetUser() {
  for (const dialog of document.querySelectorAll("dialog")) {
    dialog.close();
    dialog.remove();
  }
  fill(document.getElementById("notice"));
  forgetNodes();
  console_ &&= { ...console_, user: "", has_session: false, may_describe_cluster: false };
  drawHeader(here().path);
}

/** Show only the form to log in. It needs no answer of the node. */
function openLogin() {
  leave();
  forgetUser();
  showLogin(main, open);
}

/** Open the page of the present address, as soon as the node has said who the user is. */
function open() {
  const signal = leave();
  const known = new AbortController();
  const load = async () => {
    console_ = await call("GetConsole", {}, signal);
    known.abort();
    if (!signal.aborted) show(signal);
  };
  drawHeader(here().path);
  fill(main, live(null, load, OPEN_AGAIN_MS, AbortSignal.any([signal, known.signal])));
}

function show(signal) {
  const { path, params } = here();
  setOwnNode(console_.node_id);
  watchNodes(signal);
  drawHeader(path);
  const name = path[0] ?? "";
  if (Object.hasOwn(PAGES, name)) PAGES[name](main, { path, params, signal, console: console_ });
  else fill(main, h("h1", {}, "There is no such page"), h("p", {}, h("a", { href: "#/" }, "Overview")));
  if (document.activeElement === document.body) main.focus({ preventScroll: true });
}

addEventListener("hashchange", () => {
  scrollTo(0, 0);
  open();
});
addEventListener("login-needed", () => {
  if (!main.querySelector(".login")) openLogin();
});
startKeys();
open();
