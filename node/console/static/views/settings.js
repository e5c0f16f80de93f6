// The settings of a topic. The node reads and words their values: here they are only text.

import { call, change } from "../lib/api.js";
import { ask, choice, field } from "../lib/dialog.js";
import { fill, h, notify } from "../lib/dom.js";
import { bytes } from "../lib/format.js";
import { live } from "../lib/view.js";
import { readersNote } from "./readers.js";
import { gone } from "./topic_changes.js";

const EVERY_MS = 5_000;

/** 604800000 (7 d) */
function worded({ text, meaning, size_bytes: size }) {
  const more = size === undefined ? meaning : bytes(Number(size));
  return more ? `${text} (${more})` : text;
}

export function showSettings(main, { topic, rights, signal }) {
  const mayChange = rights.has("ALTER_CONFIGS");
  const rows = new Map(); // by name. They stay, so that their buttons keep the focus
  const body = h("tbody", {});
  const names = ["Setting", "Value", "Meaning", ...(mayChange ? [""] : [])];
  const table = h("table", {}, h("caption", { class: "unseen" }, "Settings"), h("thead", {}, h("tr", {}, names.map((name) => h("th", { scope: "col" }, name)))), body);

  function addRow({ name, summary }) {
    const row = { cell: h("td", {}), setting: null };
    const open = () => changeSetting(topic, row.setting, () => load().catch(() => {})); // `live` tells if loading fails
    const button = mayChange ? h("td", {}, h("button", { type: "button", "aria-label": `Change ${name}`, onclick: open }, "Change")) : null;
    body.append(h("tr", {}, h("th", { scope: "row" }, h("code", {}, name)), row.cell, h("td", { class: "muted wide" }, summary), button));
    rows.set(name, row);
    return row;
  }

  async function load() {
    const answer = await call("ListSettings", { topic: topic.name }, signal);
    if (answer.topic_id !== topic.topic_id) throw gone("topic", topic.name);
    for (const setting of answer.settings) {
      const row = rows.get(setting.name) ?? addRow(setting);
      if (row.setting?.value.text !== setting.value.text) fill(row.cell, worded(setting.value));
      row.setting = setting;
    }
  }

  fill(main, live(h("div", { class: "scrolling" }, table), load, EVERY_MS, signal));
}

/** A change that may delete records, or does more than was asked, is shown first and needs a second press. */
function changeSetting(topic, { name, value, summary, choices, hint }, done) {
  const input = choices.length ? choice(choices.map((one) => [one, one]), { value: value.text }) : h("input", { value: value.text, autocomplete: "off", spellcheck: "false" });
  const preview = h("div", { class: "losses", "aria-live": "polite" });
  const reset = h("button", { type: "button", onclick: () => run((_, once) => submit(undefined, once)) }, "Back to the default");
  let shown = null; // { text, previewed }

  function show(next) {
    shown = next;
    fill(preview, next && previewOf(topic, next.previewed));
    fill(button, next ? "Change anyway" : "Change");
    button.className = next?.previewed.keeps_less ? "danger" : "primary";
  }

  /** `text` is undefined for the default. `previewed`: what the user has seen and agreed to. */
  async function submit(text, once, previewed = null) {
    const request = { topic: topic.name, topic_id: topic.topic_id, name, text };
    const plan = () => call("ChangeSetting", { ...request, validate_only: true });
    if (!previewed) {
      const typed = input.value;
      show(null);
      previewed = await plan();
      if (input.value !== typed) return false;
      if (previewed.keeps_less || previewed.warning || previewed.changes.some((one) => one.name !== name)) {
        show({ text, previewed });
        return false;
      }
    }
    try {
      await once(() => change("ChangeSetting", { ...request, previewed }), () => isChanged(plan, previewed));
    } finally {
      show(null);
      done();
    }
    notify(previewed.changes.map((one) => `${one.name} is now ${worded(one.after)}.`).join(" ") || `${name} has this value already.`);
    return true;
  }

  const { form, button, run } = ask(`Change ${name}`, [h("p", {}, summary), field(name, input, hint), preview], "Change", (_, once) =>
    shown ? submit(shown.text, once, shown.previewed) : submit(input.value, once),
  );
  input.addEventListener("input", () => show(null));
  form.querySelector(".buttons").prepend(reset);
}

/** Whether nothing is left of a previewed change. */
async function isChanged(plan, previewed) {
  const overtaken = "Somebody else has changed or deleted the topic meanwhile, so it is not known whether this change was made before.";
  const left = await plan().catch((error) => {
    throw ["INVALID_CONFIG", "UNKNOWN_TOPIC"].includes(error.reason) ? new Error(overtaken, { cause: error }) : error;
  });
  if (!left.changes.length) return true;
  if (JSON.stringify(left) !== JSON.stringify(previewed)) throw new Error(overtaken);
  return false;
}

function previewOf(topic, { changes, keeps_less: keepsLess, warning }) {
  return [
    changes.map((one) => h("p", {}, h("code", {}, one.name), ` would change from ${worded(one.before)} to ${worded(one.after)}.`)),
    warning ? h("p", { class: "warn" }, `Then ${warning}.`) : null,
    keepsLess ? [h("p", { class: "warn" }, "This may delete records at once. Deleted records do not come back."), readersNote(topic.name)] : null,
  ];
}
