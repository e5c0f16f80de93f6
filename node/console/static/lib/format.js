// Numbers and times as people read them.

const NUMBER = new Intl.NumberFormat("en");
const SHORT = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });

/** 1234567 → 1,234,567 */
export const count = (number) => NUMBER.format(number);

/** 1 record, 2 records */
export const plural = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;

/** Records in a second. */
export function rate(perSecond) {
  const size = Math.abs(perSecond);
  if (size === 0) return "0/s";
  return size < 0.1 ? "< 0.1/s" : `${size < 10 ? SHORT.format(size) : count(Math.round(size))}/s`;
}

/** 1536 → 1.5 KiB */
export function bytes(size) {
  for (const unit of ["B", "KiB", "MiB", "GiB"]) {
    if (size < 1024) return `${SHORT.format(size)} ${unit}`;
    size /= 1024;
  }
  return `${SHORT.format(size)} TiB`;
}

/** 90000 → 1 min */
export function duration(ms) {
  for (const [unit, size] of [["d", 86_400_000], ["h", 3_600_000], ["min", 60_000], ["s", 1000]]) {
    if (ms >= size) return `${Math.floor(ms / size)} ${unit}`;
  }
  return `${Math.round(ms)} ms`;
}

/** The time in this browser's zone, as 2026-02-01 08:30:00.125. What is no date stays a number. */
export function time(ms) {
  const date = new Date(ms);
  if (Number.isNaN(date.getTime()) || date.getFullYear() < 0 || date.getFullYear() > 9999) return `${ms} ms`;
  return new Date(ms - date.getTimezoneOffset() * 60_000).toISOString().replace("T", " ").replace("Z", "");
}

/** A recent time as 08:30:00, with its date unless that is today. */
export function moment(ms) {
  const text = time(ms).slice(0, 19);
  return text.startsWith(time(Date.now()).slice(0, 10)) ? text.slice(11) : text;
}

/** Return the tooltip of a time. */
export function timeTitle(ms) {
  const date = new Date(ms);
  if (Number.isNaN(date.getTime())) return "";
  const ago = Date.now() - ms;
  return `${date.toISOString()}${ago >= 0 ? `, ${duration(ago)} ago` : ""}`;
}

/** Milliseconds of a protobuf duration: "1.5s" → 1500. */
export const milliseconds = (text) => Math.round(parseFloat(text) * 1000);

/** A setting with a duration, as in the command line: 604800 s → 7 d. Exact. */
export function exactDuration(text) {
  const ms = milliseconds(text);
  for (const [unit, size] of [["d", 86_400_000], ["h", 3_600_000], ["min", 60_000], ["s", 1000]]) {
    if (ms && ms % size === 0) return `${ms / size} ${unit}`;
  }
  return `${ms} ms`;
}

/** STORE_STATE_NEARLY_FULL, STORE_STATE_ → nearly full */
export const word = (name, prefix) => name.replace(prefix, "").replaceAll("_", " ").toLowerCase();
