// Copying to the clipboard, and downloading files.

import { notify } from "./dom.js";

/** Copy a text. Browsers allow the simple way only over TLS and on this machine. */
export async function copy(text, what) {
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    const area = document.createElement("textarea");
    area.value = text;
    (document.querySelector("dialog[open]") ?? document.body).append(area);
    area.select();
    const worked = document.execCommand("copy");
    area.remove();
    if (!worked) {
      notify("The browser does not allow copying to the clipboard.", true);
      return;
    }
  }
  notify(`${what} is copied.`);
}

/** Save parts of a file: texts or bytes. */
export function save(name, type, parts) {
  const url = URL.createObjectURL(new Blob(parts, { type }));
  const link = document.createElement("a");
  link.href = url;
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(url), 60_000);
}
