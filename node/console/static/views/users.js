// Users and ACLs. The node reveals no secrets: it only says whether a password or a token exists.

import { all } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { time, word } from "../lib/format.js";
import { remember } from "../lib/route.js";
import { Table } from "../lib/table.js";
import { badge, heading, live, section } from "../lib/view.js";

const EVERY_MS = 30_000;

const text = (name) => h("bdi", {}, name);
const operationOf = (acl) => word(acl.operation, "OPERATION_");
const typeOf = (acl) => word(acl.resource_type, "RESOURCE_TYPE_");
const USER_COLUMNS = [
  { name: "User", class: "name", sort: (user) => user.name, cell: (user) => [text(user.name), administratorBadges(user)] },
  { name: "Roles", class: "name", cell: (user) => (user.roles.length ? user.roles.map((role, at) => [at ? ", " : "", text(role)]) : "–") },
  { name: "Password", sort: (user) => user.passwords.length, cell: (user) => (user.passwords.length ? "yes" : "–") },
  { name: "Tokens", class: "wide anywhere", sort: (user) => user.tokens.length, cell: (user) => (user.tokens.length ? user.tokens.map(tokenLine) : "–") },
];
const ACL_COLUMNS = [
  { name: "Principal", class: "name", sort: (acl) => acl.principal, cell: (acl) => text(acl.principal) },
  { name: "Effect", sort: (acl) => acl.denies, cell: (acl) => (acl.denies ? badge("deny", "bad") : badge("allow", "good")) },
  { name: "Operation", sort: operationOf, cell: operationOf },
  { name: "Resource", sort: typeOf, cell: typeOf },
  { name: "Name", class: "name", sort: (acl) => acl.resource_name, cell: (acl) => [text(acl.resource_name), " ", acl.prefixed ? badge("prefix") : null] },
  { name: "From", cell: (acl) => (acl.host && acl.host !== "*" ? text(acl.host) : "anywhere") },
];

export function showUsers(main, { params, signal, console: where }) {
  const search = h("input", { type: "search", placeholder: "Search users and ACLs", "aria-label": "Search users and ACLs", "data-key": "/", value: params.get("q") ?? "" });
  const users = new Table("Users", USER_COLUMNS, { none: "There are no users. Those who log in with a certificate or a JWT are not listed here." });
  const acls = new Table("ACLs", ACL_COLUMNS, { none: "There are no ACLs." });

  function filter() {
    users.search(search.value, (user) => [user.name, ...user.roles].join(" "));
    acls.search(search.value, (acl) => [acl.principal, operationOf(acl), typeOf(acl), acl.resource_name, acl.host].join(" "));
    remember(["users"], { q: search.value });
  }

  async function load() {
    const found = await Promise.all([all("ListUsers", "users", { with_configured_administrators: true }, signal), all("ListAcls", "acls", {}, signal)]);
    users.update(found[0]);
    acls.update(found[1]);
  }

  search.addEventListener("input", filter);
  filter();
  const open = where.access_control ? null : h("p", { class: "warn" }, "This node does not enforce ACLs: everybody may do everything.");
  const content = [open, h("div", { class: "toolbar" }, search), section("Users", users.element), section("ACLs", acls.element)];
  fill(main, heading("Users and ACLs"), live(content, load, EVERY_MS, signal));
}

function administratorBadges(user) {
  return [
    user.administrator ? [" ", badge("administrator", "warn")] : null,
    user.configured_administrator ? [" ", badge("administrator by configuration", "warn")] : null,
  ];
}

function tokenLine({ token_id: id, description, expires_ms: expires }) {
  const ms = Number(expires);
  const end = !ms ? "never expires" : ms < Date.now() ? badge("expired", "bad") : `expires ${time(ms).slice(0, 16)}`;
  return h("div", {}, h("span", { class: "mono" }, id), " ", text(description), " ", h("span", { class: "muted" }, end));
}
