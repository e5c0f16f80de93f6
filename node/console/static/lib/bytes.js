// Keys and values are bytes. Most are text; of the others people want to see hexadecimal digits.

const STRICT = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** Return the bytes of a field of protobuf's JSON. */
export function fromBase64(text) {
  return Uint8Array.from(atob(text), (character) => character.charCodeAt(0));
}

/** Return base64 of bytes. */
export function toBase64(data) {
  let text = "";
  for (let at = 0; at < data.length; at += 32_768) text += String.fromCharCode(...data.subarray(at, at + 32_768));
  return btoa(text);
}

/** Return bytes as text, or null if they are no UTF-8. `isCut`: the last character may be incomplete. */
export function textOf(data, isCut = false) {
  for (let missing = 0; missing <= (isCut ? 3 : 0); missing += 1) {
    try {
      return STRICT.decode(data.subarray(0, data.length - missing));
    } catch {
      // perhaps only the end is missing
    }
  }
  return null;
}

/** Return hexadecimal digits. */
export function hex(data) {
  return Array.from(data, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** Return 16 bytes a line: offset, digits and characters. */
export function hexDump(data) {
  const lines = [];
  for (let at = 0; at < data.length; at += 16) {
    const row = data.subarray(at, at + 16);
    const digits = Array.from(row, (byte) => byte.toString(16).padStart(2, "0")).join(" ");
    const text = Array.from(row, (byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : "·")).join("");
    lines.push(`${at.toString(16).padStart(6, "0")}  ${digits.padEnd(47)}  ${text}`);
  }
  return lines.join("\n");
}
