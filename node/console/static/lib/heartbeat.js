// Whether the node that serves the console answers. A call to a node that hangs fails only at its time limit, and some
// pages make no calls, so a small call with a short limit asks again and again.

import { answeredMs, call } from "./api.js";

const EVERY_MS = 2_000;
const LIMIT_MS = 4_000;

/** Sends "change" when `silentSinceMs` changes. That is the wall time of the node's last answer, or null while it answers. */
export const heartbeat = Object.assign(new EventTarget(), { silentSinceMs: null });

/** Ask the node while the page is visible, until the signal ends it. `answered` gets each answer of GetConsole. */
export function startHeartbeat(signal, answered) {
  let isAsking = false;

  async function ask() {
    if (isAsking || document.hidden) return;
    isAsking = true;
    const beganMs = Date.now();
    try {
      const answer = await call("GetConsole", {}, signal, LIMIT_MS);
      note(null);
      if (!signal.aborted) answered(answer);
    } catch {
      // A browser has few connections to a host, so the call may only have waited for others, which were answered.
      if (!signal.aborted) note(answeredMs() >= beganMs ? null : answeredMs() || beganMs);
    }
    isAsking = false;
  }

  const timer = setInterval(ask, EVERY_MS);
  signal.addEventListener("abort", () => clearInterval(timer), { once: true });
  document.addEventListener("visibilitychange", ask, { signal });
}

function note(silentSinceMs) {
  if ((silentSinceMs === null) === (heartbeat.silentSinceMs === null)) return;
  heartbeat.silentSinceMs = silentSinceMs;
  heartbeat.dispatchEvent(new Event("change"));
}
