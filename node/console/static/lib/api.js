// Calls the node. Each call is an operation of its gRPC API, or of the console's own, with JSON.

/** How long a call may take that only reads, and one that changes something. The node gives up sooner than the second. */
export const READ_MS = 15_000;
export const CHANGE_MS = 25_000;

/** An error from the node. `status` is the HTTP status, or 0 if there was no answer. */
export class CallError extends Error {
  constructor(status, reason, message) {
    super(message);
    this.status = status;
    this.reason = reason;
  }

  /** Whether a change may have been made in spite of the error. */
  get isOutcomeUnknown() {
    return ["UNREACHABLE", "OUTCOME_UNKNOWN", "INTERNAL"].includes(this.reason);
  }
}

let lastAnswerMs = 0;

/** Return the wall time at which the node has last answered a call, even with an error, or 0. */
export const answeredMs = () => lastAnswerMs;

/** Return the response. Raises CallError, also after `limitMs`, or AbortError if the signal ends the call. */
export async function call(name, request = {}, signal = undefined, limitMs = READ_MS) {
  let response;
  let answer;
  try {
    response = await fetch(`/api/${name}`, {
      method: "POST",
      headers: { "Content-Type": "application/json" },
      body: JSON.stringify(request),
      signal: AbortSignal.any([AbortSignal.timeout(limitMs), ...(signal ? [signal] : [])]),
    });
    answer = await response.json();
  } catch (error) {
    if (signal?.aborted) throw signal.reason;
    throw unreachable(error.name === "TimeoutError" ? 0 : (response?.status ?? 0));
  }
  if (!response.ok && !answer?.reason) throw unreachable(response.status); // a proxy has answered
  lastAnswerMs = Date.now();
  if (response.ok) return answer;
  if (response.status === 401 && name !== "Login") dispatchEvent(new Event("login-needed"));
  throw new CallError(response.status, answer.reason, answer.message);
}

/** Make a call that changes something. It goes on when the user leaves the page. */
export const change = (name, request) => call(name, request, undefined, CHANGE_MS);

function unreachable(status) {
  const proxy = status >= 400 ? ` A proxy has answered ${status}.` : "";
  return new CallError(0, "UNREACHABLE", `The node does not answer. The node or the network may be down.${proxy}`);
}

/** Whether an error only says that the user has gone to another page. */
export function isAbort(error) {
  return error.name === "AbortError";
}

/** Return all pages of a list. `field`: where the response has its items. */
export async function all(name, field, request = {}, signal = undefined) {
  const items = [];
  let token = "";
  do {
    const answer = await call(name, { ...request, page_size: 1000, page_token: token }, signal);
    items.push(...answer[field]);
    token = answer.next_page_token;
  } while (token);
  return items;
}
