// Addresses of the console's pages. They may contain records' keys, so they follow the #, which never reaches a log.

/** Return the address of a page. Parameters that are empty are left out. */
export function address(path, params = {}) {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(params)) {
    if (value !== "" && value !== null && value !== undefined && value !== false) query.set(name, value);
  }
  const text = query.toString();
  return `#/${path.map(encodeURIComponent).join("/")}${text ? `?${text}` : ""}`;
}

/** Return the path and the parameters of the present page. */
export function here() {
  const [path, query] = location.hash.replace(/^#\/?/, "").split("?", 2);
  return { path: path.split("/").filter(Boolean).map(decoded), params: new URLSearchParams(query ?? "") };
}

function decoded(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

/** Change the address to what a page shows now, without opening it anew. */
export function remember(path, params) {
  history.replaceState(null, "", address(path, params));
}

/** Open a page. */
export function go(path, params) {
  location.hash = address(path, params);
}
