// Reads Protobuf's binary encoding with the descriptor of a .proto file, which is itself a message of Protobuf.

import { textOf, toBase64 } from "../lib/bytes.js";
import { knownTypes } from "./known_types.js";
import { Cursor, plain } from "./varint.js";

const MAX_DEPTH = 100;
const [VARINT, FIXED64, BYTES, , , FIXED32] = [0, 1, 2, 3, 4, 5];
const MESSAGE = 11;
const ENUM = 14;
const PACKED = { 1: FIXED64, 2: FIXED32, 6: FIXED64, 7: FIXED32, 15: FIXED32, 16: FIXED64 }; // other numbers are varints

/** Yield [number, wire type, value] of each field: a BigInt, or bytes. */
function* fields(cursor) {
  while (cursor.at < cursor.end) {
    const tag = Number(cursor.varint());
    yield [tag >>> 3, tag & 7, raw(cursor, tag & 7)];
  }
}

function raw(cursor, wire) {
  if (wire === VARINT) return cursor.varint();
  if (wire === FIXED64) return cursor.take(8);
  if (wire === FIXED32) return cursor.take(4);
  if (wire === BYTES) return cursor.take(Number(cursor.varint()));
  throw new Error("it is not valid");
}

/** Return all values of some fields, by name. `names`: by number. */
function parts(data, names) {
  const found = Object.fromEntries(Object.values(names).map((name) => [name, []]));
  for (const [number, , value] of fields(new Cursor(data))) found[names[number]]?.push(value);
  return found;
}

/** Return a function that reads a message from a given position on. `files`: descriptors, that of the message first. */
export function protobufReader(files) {
  const types = knownTypes();
  const roots = files.map((file) => defineFile(file, types));
  return (data, at) => {
    const cursor = new Cursor(data, at);
    const steps = Array.from({ length: Number(cursor.zigzag()) }, () => Number(cursor.zigzag()));
    let type = roots[0][steps.shift() ?? 0];
    for (const step of steps) type = type?.inner[step];
    if (!type) throw new Error("its schema has no such message");
    return message(cursor, type, types, 0);
  };
}

function defineFile(data, types) {
  const file = parts(data, { 2: "space", 4: "messages", 5: "enums" });
  const space = file.space.length ? `.${textOf(file.space[0])}` : "";
  file.enums.forEach((one) => defineEnum(one, space, types));
  return file.messages.map((one) => defineMessage(one, space, types));
}

function defineMessage(data, space, types) {
  const found = parts(data, { 1: "name", 2: "fields", 3: "messages", 4: "enums", 7: "options" });
  const name = `${space}.${textOf(found.name[0])}`;
  found.enums.forEach((one) => defineEnum(one, name, types));
  const type = {
    fields: new Map(found.fields.map(defineField)),
    inner: found.messages.map((one) => defineMessage(one, name, types)),
    isMap: found.options.some((options) => parts(options, { 7: "isMap" }).isMap[0] === 1n),
  };
  types.set(name, type);
  return type;
}

function defineField(data) {
  const found = parts(data, { 1: "name", 3: "number", 4: "label", 5: "type", 6: "typeName" });
  const isList = found.label[0] === 3n;
  const typeName = found.typeName.length ? textOf(found.typeName[0]) : "";
  return [Number(found.number[0]), { name: textOf(found.name[0]), type: Number(found.type[0]), typeName, isList }];
}

function defineEnum(data, space, types) {
  const found = parts(data, { 1: "name", 2: "values" });
  const values = found.values.map((one) => parts(one, { 1: "name", 2: "number" }));
  types.set(
    `${space}.${textOf(found.name[0])}`,
    new Map(values.map((value) => [value.number[0] ?? 0n, textOf(value.name[0])])),
  );
}

function message(cursor, type, types, depth) {
  if (depth > MAX_DEPTH) throw new Error("it is nested too deeply");
  const found = {};
  for (const [number, wire, value] of fields(cursor)) {
    const field = type.fields.get(number);
    if (!field) continue; // of a later version
    const inner = types.get(field.typeName);
    const values = unpacked(field, wire, value).map((one) => converted(field, one, inner, types, depth));
    if (inner?.isMap) for (const entry of values) (found[field.name] ??= {})[entry.key ?? ""] = entry.value ?? null;
    else if (field.isList) (found[field.name] ??= []).push(...values);
    else found[field.name] = values.at(-1);
  }
  return type.form ? type.form(found) : found;
}

/** Return the values of a field. Repeated numbers may be packed. */
function unpacked(field, wire, value) {
  const isPacked = field.isList && wire === BYTES && ![9, MESSAGE, 12].includes(field.type);
  if (!isPacked) return [value];
  const cursor = new Cursor(value);
  const values = [];
  while (cursor.at < cursor.end) values.push(raw(cursor, PACKED[field.type] ?? VARINT));
  return values;
}

function converted(field, value, inner, types, depth) {
  const view = value instanceof Uint8Array ? new DataView(value.buffer, value.byteOffset, value.byteLength) : null;
  switch (field.type) {
    case 1:
      return view.getFloat64(0, true);
    case 2:
      return view.getFloat32(0, true);
    case 6:
      return plain(view.getBigUint64(0, true));
    case 7:
      return view.getUint32(0, true);
    case 15:
      return view.getInt32(0, true);
    case 16:
      return plain(view.getBigInt64(0, true));
    case 8:
      return value !== 0n;
    case 9:
      return textOf(value) ?? toBase64(value);
    case 12:
      return toBase64(value);
    case MESSAGE:
      return inner ? message(new Cursor(value), inner, types, depth + 1) : wellKnown(field.typeName, value);
    case ENUM:
      return inner?.get(value) ?? Number(BigInt.asIntN(32, value));
    case 17:
    case 18:
      return plain((value >> 1n) ^ -(value & 1n));
    case 4:
    case 13:
      return plain(value);
    default:
      return plain(BigInt.asIntN(64, value));
  }
}

/** Return a time or a duration. A message of any other type that is not known stays bytes. */
function wellKnown(name, data) {
  const [first, second] = [1, 2].map((number) => Array.from(fields(new Cursor(data))).find(([one]) => one === number)?.[2]);
  if (name === ".google.protobuf.Timestamp" || name === ".google.protobuf.Duration") {
    const seconds = BigInt.asIntN(64, first ?? 0n);
    const nanos = String(BigInt.asIntN(64, second ?? 0n)).padStart(9, "0").replace(/0+$/, "");
    if (name.endsWith("Duration")) return `${seconds}${nanos ? `.${nanos}` : ""}s`;
    const date = new Date(Number(seconds) * 1000);
    return `${date.toISOString().slice(0, 19)}${nanos ? `.${nanos}` : ""}Z`;
  }
  return toBase64(data);
}
