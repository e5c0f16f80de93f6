// Publishing a new record by hand, or publishing an existing one again. The node turns what was typed into bytes.

import { call, change } from "../lib/api.js";
import { hex, textOf, toBase64 } from "../lib/bytes.js";
import { ask, check, field } from "../lib/dialog.js";
import { h, notify } from "../lib/dom.js";
import { read } from "../lib/records.js";

const HEX = "hex:";
const SPELL = { autocomplete: "off", spellcheck: "false", autocapitalize: "none" };
const ORIGINAL_BYTES = 200_000; // of an edited value. The node needs its schema, and a string whole
const FIND_OUT_MS = 600_000;

/** Return the text that stands for exactly these bytes in a field. Browsers would change its line breaks. */
function typedForm(data, hasLines) {
  const text = textOf(data);
  const isExact = text !== null && !text.startsWith(HEX) && !(hasLines ? /\r/ : /[\r\n]/).test(text);
  return isExact ? text : HEX + hex(data);
}

/** A field for bytes, which may begin with those of a Value. Unless its text is changed, it keeps them. */
class BytesField {
  constructor(tag, props, { bytes = null, decoded = null } = {}) {
    const isDecoded = decoded !== null && !/[\r\n]/.test(decoded);
    const value = bytes === null ? "" : isDecoded ? decoded : typedForm(bytes, tag === "textarea");
    this.input = h(tag, { ...SPELL, ...props, value });
    this.bytes = bytes;
    this.original = isDecoded ? toBase64(bytes.subarray(0, ORIGINAL_BYTES)) : undefined;
    this.firstText = this.input.value;
  }

  get typed() {
    return this.bytes !== null && this.input.value === this.firstText ? { data: toBase64(this.bytes) } : { text: this.input.value, original: this.original };
  }
}

/** Return a checkbox that turns a field off. */
function without(label, input, isChecked) {
  const element = check(label, { checked: isChecked });
  const box = element.querySelector("input");
  const adapt = () => (input.disabled = box.checked);
  box.addEventListener("change", adapt);
  adapt();
  return { element, box };
}

/** The rows of the headers. */
class HeaderFields {
  constructor(headers) {
    this.rows = new Set();
    this.list = h("div", { class: "header-rows" });
    const add = h("button", { type: "button", onclick: () => this.add().focus() }, "Add a header");
    this.element = h("div", { role: "group", "aria-label": "Headers" }, this.list, add);
    for (const header of headers) this.add(header);
  }

  add(header = null) {
    const name = new BytesField("input", { "aria-label": "Name of the header", placeholder: "name" }, header ? { bytes: new TextEncoder().encode(header.key) } : {});
    const value = new BytesField("input", { "aria-label": "Value of the header", placeholder: "value" }, header?.value);
    const row = { name, value, isNew: !header, absent: without("null", value.input, header?.value.bytes === null) };
    const remove = () => {
      this.rows.delete(row);
      element.remove();
    };
    const element = h("div", { class: "header-row" }, name.input, value.input, row.absent.element, h("button", { type: "button", onclick: remove }, "Remove"));
    this.rows.add(row);
    this.list.append(element);
    return name.input;
  }

  get typed() {
    const filled = [...this.rows].filter(({ name, value, isNew }) => !isNew || name.input.value || value.input.value);
    return filled.map(({ name, value, absent }) => ({ key: name.typed, value: absent.box.checked ? undefined : value.typed }));
  }
}

/** Ask for a record, beginning with `entry` if there is one. */
export async function publish(topic, entry = null) {
  const page = location.hash.split("?")[0];
  try {
    const [copied, schemas] = await Promise.all([entry?.whole(), call("DescribeTopicSchemas", { topic: topic.name })]);
    if (entry && !copied) throw new Error("This record has been deleted.");
    if (location.hash.split("?")[0] === page && !document.querySelector("dialog[open]")) askForRecord(topic.name, copied, schemas);
  } catch (error) {
    notify(error.message, true);
  }
}

function askForRecord(topic, copied, schemas) {
  const isEmptyKey = copied?.key.bytes?.length === 0;
  const editable = (part) => (schemas[part] ? copied?.[part] : { bytes: copied?.[part].bytes }); // JSON only if it is encoded again
  const key = new BytesField("input", {}, isEmptyKey ? {} : editable("key"));
  if (isEmptyKey) key.firstText = key.input.value = HEX;
  const value = new BytesField("textarea", { rows: 8 }, editable("value"));
  const deletes = without("No value: delete this key", value.input, copied?.value.bytes === null);
  const headers = new HeaderFields(copied?.headers ?? []);
  const partition = h("input", { type: "number", min: 0, placeholder: "by the key", value: copied?.partition });
  // A correction or tombstone belongs where the record is, which need not be where its key's hash points.
  let isChosen = !copied;
  partition.addEventListener("input", () => (isChosen = true));
  key.input.addEventListener("input", () => {
    if (!isChosen) partition.value = key.input.value === key.firstText ? copied.partition : "";
  });
  const plain = check("Do not encode: the topic has mixed records");
  const encoding = (part, { original }) => (schemas[part] ? `JSON, which is encoded with ${original ? copied[part].schema : schemas[part]}. ` : "");

  async function submit(_, once) {
    const prepared = await read("PrepareRecord", {
      topic,
      key: key.input.value || key.typed.data ? key.typed : undefined,
      value: deletes.box.checked ? undefined : value.typed,
      headers: headers.typed,
      partition: partition.value ? Number(partition.value) : undefined,
      is_plain: plain.querySelector("input").checked,
    });
    // The id belongs to these bytes alone. A repeat appends them only if the first request has not, and has their offset.
    const id = `console-${toBase64(crypto.getRandomValues(new Uint8Array(18)))}`;
    const send = () => change("Publish", { topic, partition: prepared.partition, records: [prepared.record], request_id: id });
    const { records: [written] } = await once(send, sendingAgain(send));
    notify(`Published: partition ${written.partition}, offset ${written.offset}.`);
    dispatchEvent(new Event("published"));
    return true;
  }

  ask(
    `Publish to ${topic}`,
    [
      field("Key", key.input, `${encoding("key", key)}Empty: none. In each field, hex:00ff stands for bytes.`),
      field("Value", value.input, encoding("value", value)),
      deletes.element,
      schemas.key || schemas.value ? plain : null,
      headers.element,
      field("Partition", partition),
    ],
    "Publish",
    submit,
    { wide: true },
  );
}

/** Return the means to find out what has become of a record: its request is repeated while that can help. */
function sendingAgain(send) {
  const endsMs = Date.now() + FIND_OUT_MS;
  return () =>
    send().catch((error) => {
      if (error.status !== 400 && error.status !== 404 && Date.now() < endsMs) throw error;
      throw new Error(`It is not known whether the record was written, so search for it before you publish it again: ${error.message}`, { cause: error });
    });
}
