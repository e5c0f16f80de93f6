// The recent history of the numbers that this browser has seen. It is kept when the user moves between pages.

const KEPT_MS = 300_000;
const RATE_MS = 60_000;
const MAX_SERIES = 75_000;
const series = new Map();

/** Note a number, or null if it is unknown now. Return its points of the last minutes: { ms, value }. */
export function note(name, value, now = performance.now(), keptMs = KEPT_MS) {
  if (!series.has(name) && series.size >= MAX_SERIES) series.clear();
  const points = [...(series.get(name) ?? []).filter(({ ms }) => ms >= now - keptMs), { ms: now, value }];
  series.set(name, points);
  return points;
}

/** Note a counter. Return its rise in a second over the last minute, or null until it was seen twice. */
export function observe(name, value, now = performance.now()) {
  if (value < series.get(name)?.at(-1).value) series.delete(name); // it has begun anew, as in a topic that was created again
  const [first] = note(name, value, now, RATE_MS);
  return now - first.ms < 500 ? null : ((value - first.value) * 1000) / (now - first.ms);
}
