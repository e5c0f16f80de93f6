// Publishing a new record by hand, or publishing an existing one again.

import { call } from "../lib/api.js";
import { fromHex, hex, textOf, toBase64 } from "../lib/bytes.js";
import { ask, check, field } from "../lib/dialog.js";
import { h, notify } from "../lib/dom.js";

const HEX = "hex:";

/** Return what a field shows of bytes. */
function shown(data) {
  if (!data) return "";
  const text = textOf(data);
  return text === null || text.startsWith(HEX) ? HEX + hex(data) : text;
}

function bytesOf(text, name) {
  if (!text.startsWith(HEX)) return toBase64(new TextEncoder().encode(text));
  const data = fromHex(text.slice(HEX.length));
  if (data === null) throw new Error(`${name}: behind hex: there must be pairs of hexadecimal digits.`);
  return toBase64(data);
}

/** Return headers from lines as `name: value`. */
function headersOf(text) {
  return text.split("\n").filter((line) => line.trim()).map((line) => {
    const at = line.indexOf(":");
    if (at < 1) throw new Error(`Headers are lines like “trace: 7”, not “${line}”.`);
    return { key: line.slice(0, at).trim(), value: bytesOf(line.slice(at + 1).trim(), "Headers") };
  });
}

/** Ask for a record, beginning with `entry` if there is one. */
export async function publish(topic, entry = null) {
  const copied = await entry?.whole();
  const spell = { autocomplete: "off", spellcheck: "false", autocapitalize: "none" };
  const key = h("input", { value: shown(copied?.key.bytes), ...spell });
  const value = h("textarea", { rows: 8, value: shown(copied?.value.bytes), ...spell });
  const headers = h("textarea", { rows: 2, placeholder: "trace: 7", value: (copied?.headers ?? []).map((one) => `${one.key}: ${shown(one.value.bytes)}`).join("\n"), ...spell });
  const partition = h("input", { type: "number", min: 0, max: topic.partitions.length - 1, placeholder: "by the key" });
  const deletes = check("No value: delete this key", { checked: Boolean(copied) && copied.value.bytes === null });
  const without = deletes.querySelector("input");
  const id = `console-${toBase64(crypto.getRandomValues(new Uint8Array(18)))}`; // a second click publishes nothing more
  const adapt = () => (value.disabled = without.checked);
  without.addEventListener("change", adapt);
  adapt();
  ask(
    `Publish to ${topic.name}`,
    [
      field("Key", key, "Empty: none. Bytes that are no text: hex: and digits, as in hex:00ff. The same for the others."),
      field("Value", value),
      deletes,
      field("Headers", headers, "A line for each."),
      field("Partition", partition),
    ],
    "Publish",
    async () => {
      const record = { headers: headersOf(headers.value) };
      if (key.value) record.key = bytesOf(key.value, "Key");
      if (!without.checked) record.value = bytesOf(value.value, "Value");
      const request = { topic: topic.name, records: [record], request_id: id };
      if (partition.value) request.partition = Number(partition.value);
      const { records } = await call("Publish", request);
      notify(`Published: partition ${records[0].partition}, offset ${records[0].offset}.`);
      return true;
    },
    { wide: true },
  );
}

