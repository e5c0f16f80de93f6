// The settings of a topic.

import { call } from "../lib/api.js";
import { ask, choice, field } from "../lib/dialog.js";
import { fill, h, notify } from "../lib/dom.js";
import { bytes, exactDuration } from "../lib/format.js";
import { TOPIC_SETTINGS } from "../lib/topic_settings.js";
import { readersNote } from "./readers.js";

const UNITS = { ms: 1, s: 1_000, min: 60_000, h: 3_600_000, d: 86_400_000 };
/** The settings whose change can delete records. */
const DELETING = new Set(["cleanup_policy", "retention_time", "retention_bytes", "finished_retention_time"]);

const TRUTH = {
  show: (value) => (value ? "yes" : "no"),
  input: (value) => choice([["true", "yes"], ["false", "no"]], { value: String(value) }),
  parse: (text) => text === "true",
};
const duration = (absent) => ({
  show: (value) => (value === undefined ? absent : exactDuration(value)),
  input: (value) => h("input", { value: value === undefined ? "" : exactDuration(value), placeholder: absent, autocomplete: "off" }),
  parse: (text) => (text.trim() ? parseDuration(text) : undefined),
  hint: `A number with ms, s, min, h or d, as in 7 d.${absent ? ` Empty: ${absent}.` : ""}`,
});
const SIZE = {
  show: (value) => (Number(value) ? bytes(Number(value)) : "unlimited"),
  input: (value) => h("input", { type: "number", min: 0, value: String(value) }),
  parse: (text) => text,
  hint: "In bytes.",
};
const NUMBER = {
  show: (value) => String(value),
  input: (value) => h("input", { type: "number", min: 0, step: "any", value: String(value) }),
  parse: Number,
};
const TEXT = {
  show: (value) => value,
  input: (value) => h("input", { value, autocomplete: "off" }),
  parse: (text) => text,
};
const words = (options) => ({
  show: (value) => options[value] ?? value,
  input: (value) => choice(Object.entries(options), { value }),
  parse: (text) => text,
});

function kindOf({ name, type, unlimited = "", choices }) {
  if (type === "DURATION") return duration(unlimited);
  if (type === "CHOICE") return words(choices);
  if (type === "BOOLEAN") return TRUTH;
  if (type === "TEXT") return TEXT;
  return type === "BYTE_LIMIT" || name.endsWith("_bytes") ? SIZE : NUMBER;
}

/** For each field of TopicConfig: its name in the command line, its kind, and its meaning. */
const SETTINGS = Object.fromEntries(TOPIC_SETTINGS.map((one) => [one.field, [one.name, kindOf(one), one.summary]]));

function parseDuration(text) {
  const found = /^\s*(\d+(?:\.\d+)?)\s*(ms|s|min|h|d)\s*$/.exec(text);
  if (!found) throw new Error("A duration is a number with ms, s, min, h or d, as in 7 d.");
  return `${Math.round(Number(found[1]) * UNITS[found[2]]) / 1000}s`;
}

export async function showSettings(main, { topic, rights }) {
  const draw = (config) => {
    const rows = Object.entries(SETTINGS).map(([name, [title, kind, meaning]]) =>
      h(
        "tr",
        {},
        h("th", { scope: "row" }, h("code", {}, title)),
        h("td", {}, kind.show(config[name])),
        h("td", { class: "muted wide" }, meaning),
        rights.has("ALTER_CONFIGS")
          ? h("td", {}, h("button", { type: "button", "aria-label": `Change ${title}`, onclick: () => change(topic.name, name, config, draw) }, "Change"))
          : null,
      ),
    );
    const names = ["Setting", "Value", "Meaning", ...(rights.has("ALTER_CONFIGS") ? [""] : [])];
    fill(main, h("div", { class: "scrolling" }, h("table", {}, h("caption", { class: "unseen" }, "Settings"),
      h("thead", {}, h("tr", {}, names.map((name) => h("th", { scope: "col" }, name)))), h("tbody", {}, rows))));
  };
  draw(topic.config);
}

function change(topic, name, config, draw) {
  const [title, kind, meaning] = SETTINGS[name];
  const input = kind.input(config[name]);
  const alter = async (request) => {
    const answer = await call("AlterTopic", { name: topic, ...request });
    draw(answer.topic.config);
    notify(`${title} is now ${kind.show(answer.topic.config[name])}.`);
    return true;
  };
  const { dialog, form } = ask(
    `Change ${title}`,
    [h("p", {}, meaning), field(title, input, kind.hint), DELETING.has(name) ? readersNote(topic) : null],
    "Change",
    () => {
      const value = kind.parse(input.value);
      return alter(value === undefined ? { reset: [name] } : { config: { [name]: value } });
    },
  );
  const reset = async () => {
    try {
      if (await alter({ reset: [name] })) dialog.close();
    } catch (error) {
      notify(error.message, true);
    }
  };
  form.querySelector(".buttons").prepend(h("button", { type: "button", onclick: reset }, "Back to the default"));
}

