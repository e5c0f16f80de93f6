// Reads Avro's binary encoding: https://avro.apache.org/docs/1.12.0/specification/#binary-encoding

import { textOf, toBase64 } from "../lib/bytes.js";
import { Cursor, plain } from "./varint.js";

const MAX_ITEMS = 100_000; // of lists, maps and records together: an item may need no byte at all
const PRIMITIVE = new Set(["null", "boolean", "int", "long", "float", "double", "bytes", "string"]);

/** Return a function that reads a value from a given position on. `others`: schemas with types that the schema uses. */
export function avroReader(schema, others) {
  const names = new Map();
  for (const one of [...others, schema]) define(one, "", names);
  return (data, at) => {
    const cursor = new Cursor(data, at);
    cursor.items = 0;
    return read(cursor, schema, "", names);
  };
}

const fullName = (name, space) => (name.includes(".") || !space ? name : `${space}.${name}`);

function spaceOf(schema, space) {
  if (schema.name?.includes(".")) return schema.name.slice(0, schema.name.lastIndexOf("."));
  return schema.namespace ?? space;
}

/** Note the named types, also of inner schemas. */
function define(schema, space, names) {
  if (Array.isArray(schema)) schema.forEach((branch) => define(branch, space, names));
  if (Array.isArray(schema) || typeof schema !== "object" || schema === null) return;
  const inner = spaceOf(schema, space);
  if (schema.name) names.set(fullName(schema.name, inner), [schema, inner]);
  for (const field of schema.fields ?? []) define(field.type, inner, names);
  for (const part of [schema.items, schema.values, typeof schema.type === "object" ? schema.type : null]) {
    if (part) define(part, inner, names);
  }
}

function read(cursor, schema, space, names) {
  cursor.items += 1;
  if (cursor.items > MAX_ITEMS) throw new Error(`it has more than ${MAX_ITEMS} parts`);
  if (Array.isArray(schema)) {
    const branch = schema[Number(cursor.zigzag())];
    if (branch === undefined) throw new Error("it has a type that its schema lacks");
    return read(cursor, branch, space, names);
  }
  if (typeof schema === "string") {
    if (PRIMITIVE.has(schema)) return primitive(cursor, schema, {});
    const [found, inner] = names.get(fullName(schema, space)) ?? names.get(schema) ?? [];
    if (!found) throw new Error(`its schema does not say what ${schema} is`);
    return complex(cursor, found, inner, names);
  }
  return complex(cursor, schema, spaceOf(schema, space), names);
}

function complex(cursor, schema, space, names) {
  const { type } = schema;
  if (type === "record" || type === "error") {
    return Object.fromEntries(schema.fields.map((field) => [field.name, read(cursor, field.type, space, names)]));
  }
  if (type === "enum") return schema.symbols[Number(cursor.zigzag())];
  if (type === "fixed") return logical(cursor.take(schema.size), schema);
  if (type === "array") return Array.from(blocks(cursor, () => read(cursor, schema.items, space, names)));
  if (type === "map") {
    return Object.fromEntries(blocks(cursor, () => [text(cursor), read(cursor, schema.values, space, names)]));
  }
  return PRIMITIVE.has(type) ? primitive(cursor, type, schema) : read(cursor, type, space, names);
}

function* blocks(cursor, item) {
  for (let count = cursor.zigzag(); count !== 0n; count = cursor.zigzag()) {
    if (count < 0n) {
      cursor.zigzag(); // its size in bytes
      count = -count;
    }
    for (let at = 0n; at < count; at += 1n) yield item();
  }
}

const text = (cursor) => textOf(cursor.take(Number(cursor.zigzag()))) ?? "";

function primitive(cursor, type, schema) {
  switch (type) {
    case "null":
      return null;
    case "boolean":
      return cursor.data[cursor.skip(1)] !== 0;
    case "float":
      return cursor.view.getFloat32(cursor.skip(4), true);
    case "double":
      return cursor.view.getFloat64(cursor.skip(8), true);
    case "string":
      return text(cursor);
    case "bytes":
      return logical(cursor.take(Number(cursor.zigzag())), schema);
    default:
      return moment(cursor.zigzag(), schema.logicalType);
  }
}

/** Return a date or a time as text. Other numbers stay numbers. */
function moment(number, kind) {
  const scale = { millis: 1n, micros: 1_000n, nanos: 1_000_000n }[kind?.split("-").at(-1)];
  if (kind === "date") return iso(Number(number) * 86_400_000, plain(number)).slice?.(0, 10) ?? plain(number);
  if (!scale || !/^(local-)?time/.test(kind)) return plain(number);
  const digits = String(scale).length - 1;
  const ms = number / scale - (number < 0n && number % scale ? 1n : 0n);
  const rest = digits ? String(number - ms * scale).padStart(digits, "0") : "";
  const full = iso(Number(ms), null);
  if (full === null) return plain(number);
  if (kind.startsWith("time-")) return full.slice(11, -1) + rest;
  return full.slice(0, -1) + rest + (kind.startsWith("local") ? "" : "Z");
}

function iso(ms, otherwise) {
  const date = new Date(ms);
  return Number.isNaN(date.getTime()) ? otherwise : date.toISOString();
}

/** Return bytes as a decimal number if they are one, or else as text or base64. */
function logical(data, schema) {
  if (schema.logicalType === "decimal") {
    let number = data.length ? BigInt.asIntN(8, BigInt(data[0])) : 0n;
    for (const byte of data.subarray(1)) number = (number << 8n) | BigInt(byte);
    const scale = schema.scale ?? 0;
    const digits = String(number < 0n ? -number : number).padStart(scale + 1, "0");
    const point = digits.length - scale;
    return `${number < 0n ? "-" : ""}${digits.slice(0, point)}${scale ? `.${digits.slice(point)}` : ""}`;
  }
  return textOf(data) ?? toBase64(data);
}
