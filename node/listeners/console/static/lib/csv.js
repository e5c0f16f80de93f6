// Records as CSV, by the rules of `penstock consume --format csv`: an absent key or value is an empty cell, an empty one is
// "", and bytes that are no text are \x and hexadecimal digits. Where a spreadsheet would take text for a formula, a ' is
// before it. What has a schema is JSON, as on the page.

import { hex, textOf } from "./bytes.js";
import { field } from "./records.js";

const COLUMNS = ["topic", "partition", "offset", "timestamp", "key", "value", "headers"];
const SPACE = "\\t-\\r\\x1c-\\x20\\x85\\xa0\\u1680\\u2000-\\u200a\\u2028\\u2029\\u202f\\u205f\\u3000"; // as Python has it
const SIGNS = "[=+\\-@\uff1d\uff0b\uff0d\uff20]"; // spreadsheets also take the wide ones
const NUMBER = "[+\\-]?[0-9]+([.,][0-9]+)?([eE][+\\-]?[0-9]+)?";
const IS_FORMULA = new RegExp(`^([${SPACE}]*${SIGNS}[^]|[\\t\\r\\n])`, "u");
const IS_NUMBER = new RegExp(`^${NUMBER}$`);
// Where semicolons separate cells, a spreadsheet overlooks quotes that do not begin a cell, and splits the text here.
// Then the last group says whether a formula follows.
const INNER = new RegExp(
  `([;\\r\\n])(?=([${SPACE}";]*))\\2(?:((?=${SIGNS}(?![;\\r\\n]))(?!${NUMBER}[ \\t]*([;\\r\\n]|$)))|)`,
  "gu",
);
const NEEDS_QUOTES = new RegExp(`[",;\\t\\r\\n]|^[${SPACE}]|[${SPACE}]$`, "u");

/** Quote a text if necessary. Numbers are no formulas. */
export function cell(text) {
  if (IS_FORMULA.test(text) && !IS_NUMBER.test(text)) text = `'${text}`;
  text = text.replace(INNER, (_, sign, space, formula) => `${sign}${space}${formula === undefined ? "" : "'"}`);
  return !text || NEEDS_QUOTES.test(text) ? `"${text.replaceAll('"', '""')}"` : text;
}

function dataCell({ bytes, json }) {
  if (bytes === null) return "";
  return cell(json ?? textOf(bytes) ?? `\\x${hex(bytes)}`);
}

function timeCell(ms) {
  const date = new Date(ms);
  const isDate = !Number.isNaN(date.getTime()) && date.getUTCFullYear() >= 1 && date.getUTCFullYear() <= 9999;
  return isDate ? date.toISOString().replace("T", " ").replace("Z", "") : String(ms);
}

function headersCell(headers) {
  if (!headers.length) return "";
  const parts = headers.map((header) =>
    Object.entries({ key: header.key, ...field("value", header.value.bytes) })
      .map(([name, value]) => `${JSON.stringify(name)}: ${JSON.stringify(value)}`)
      .join(", "),
  );
  return cell(`[${parts.map((part) => `{${part}}`).join(", ")}]`);
}

export const csvHead = `${COLUMNS.join(",")}\n`;

export function csvLine(entry) {
  const { topic, partition, offset, timestampMs, key, value, headers } = entry;
  const cells = [cell(topic), partition, offset, timeCell(timestampMs), dataCell(key), dataCell(value)];
  return `${[...cells, headersCell(headers)].join(",")}\n`;
}
