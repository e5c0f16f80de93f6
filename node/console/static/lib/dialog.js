// Dialogs: a form in a window, which says what went wrong in it, and what has become of the change that it asked for.

import { fill, h, marked, notify } from "./dom.js";
import { CHANGE_MS, CallError, isAbort } from "./api.js";

const FIND_OUT_EVERY_MS = 2_000;
const UNDER_WAY = "The change is under way, and closing does not cancel it. You will be told its outcome.";
const UNKNOWN = "The answer was lost, so it is not known whether the change was made. Finding out…";
const NOT_SO_FAR = "The answer was lost, and the change has not been made so far. It may still arrive.";
const NOT_MADE = "The change was not made: its request was lost.";

/**
 * Ask for something. `submit(form, once)` does it, and the dialog closes when it has returned something true. Its error
 * is shown in the dialog, or as a notification if the dialog was closed meanwhile. `danger`: the button is red.
 *
 * `submit` makes its change by `await once(send, findOut)`, and then tells of it by `notify`:
 *
 * - `send()` makes the call, by `change` of api.js. Sent twice, it must change nothing twice.
 * - `findOut()` is called after a lost answer, until the outcome is known. It returns something true if the change has
 *   been made, and something false if it has not so far: the user may then send it again. A CallError leaves the
 *   outcome unknown, and any other error is told as the outcome.
 *
 * `once` returns what the one or the other has returned, or raises the error that says why there was no change.
 * Meanwhile the fields are locked, and it goes on if the dialog is closed. It sends nothing if that is closed already.
 *
 * Return the dialog's elements, and `run(submit)`, by which a further button does something else in the same way.
 */
export function ask(title, fields, label, submit, { danger = false, wide = false } = {}) {
  const problem = h("div", { class: "problem", role: "alert" });
  const button = h("button", { class: danger ? "danger" : "primary" }, label);
  const again = h("button", { type: "button", class: button.className }, "Send again");
  const close = h("button", { type: "button", onclick: () => dialog.close() }, "Cancel");
  const form = h(
    "form",
    { class: "fields" },
    h("h2", { id: "dialog-title" }, title),
    fields,
    problem,
    h("div", { class: "buttons" }, close, button),
  );
  const dialog = h("dialog", { "aria-labelledby": "dialog-title", class: wide ? "wide" : "" }, form);
  let isRunning = false;
  let state = ""; // what is known of the change under way

  function tell(text, kind) {
    if (dialog.open) fill(problem, h("p", { class: kind }, text));
    else notify(`${title.replace(/\?$/, "")}: ${text}`, text !== UNDER_WAY);
  }

  function show(text, sendAgain = null) {
    if (text !== state) tell(text, text === UNDER_WAY ? "muted" : "warn");
    state = text;
    again.onclick = sendAgain;
    if (!sendAgain) again.replaceWith(button);
    else button.replaceWith(again);
  }

  async function once(send, findOut) {
    if (!dialog.open) throw new DOMException("The dialog is closed.", "AbortError");
    const unlock = lock([...form.elements].filter((one) => one !== close));
    try {
      const outcome = await outcomeOf(send, findOut, show);
      fill(problem);
      return outcome;
    } finally {
      state = "";
      again.replaceWith(button);
      unlock();
    }
  }

  async function run(work) {
    if (isRunning) return;
    const focused = document.activeElement;
    isRunning = button.disabled = true;
    fill(problem);
    fill(close, "Close");
    try {
      if (await work(form, once)) dialog.close();
    } catch (error) {
      if (!isAbort(error)) tell(error.message, "error");
    }
    isRunning = button.disabled = false;
    fill(close, "Cancel");
    if (dialog.open && !form.contains(document.activeElement)) focused.focus();
  }

  // A double click or a held key must not agree to a preview that its first press has brought up.
  button.addEventListener("click", (event) => event.detail > 1 && event.preventDefault());
  form.addEventListener("keydown", (event) => event.repeat && event.key === "Enter" && event.target.localName !== "textarea" && event.preventDefault());
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    run(submit);
  });
  dialog.addEventListener("close", () => {
    dialog.remove();
    if (state) tell(state);
  });
  addEventListener("hashchange", () => dialog.close(), { once: true });
  document.body.append(dialog);
  dialog.showModal();
  return { dialog, form, button, run };
}

/** Disable controls, and let the browser ask before the console is left. Return the function that ends both. */
function lock(controls) {
  const enabled = controls.filter((one) => !one.disabled);
  const stay = (event) => event.preventDefault();
  for (const one of enabled) one.disabled = true;
  addEventListener("beforeunload", stay);
  return () => {
    for (const one of enabled) one.disabled = false;
    removeEventListener("beforeunload", stay);
  };
}

/** See `once` of `ask`. `show(text, sendAgain)` says how things stand. */
async function outcomeOf(send, findOut, show) {
  for (let isFirst = true; ; isFirst = false) {
    let refusal = null;
    show(UNDER_WAY);
    try {
      return await send();
    } catch (error) {
      if (!error.isOutcomeUnknown) refusal = error;
      if (refusal && isFirst) throw error; // a later request may be refused because the first has arrived
    }
    const found = await watch(findOut, refusal, show);
    if (found) return found;
  }
}

/**
 * Return what `findOut` has found, or null if the user wants the change sent again. A request that was held up may
 * still be at work for CHANGE_MS after its node answers again. Only then is a change that is not found not made.
 */
async function watch(findOut, refusal, show) {
  let answersSince = null;
  let isWanted = false;
  show(UNKNOWN);
  while (!isWanted) {
    const askedAt = performance.now();
    try {
      const found = await findOut();
      if (found) return found;
      answersSince ??= performance.now();
    } catch (error) {
      if (!(error instanceof CallError)) throw error;
      if (error.status === 401 || error.status === 403) throw new Error(`It is not known whether the change was made: ${error.message}`, { cause: error });
      answersSince = null;
      show(`${UNKNOWN} ${error.message}`);
    }
    if (isWanted) break; // the user has pressed while `findOut` was at work
    if (answersSince !== null && refusal) throw refusal;
    if (answersSince !== null && askedAt - answersSince > CHANGE_MS) throw new Error(NOT_MADE);
    await new Promise((resolve) => {
      setTimeout(resolve, FIND_OUT_EVERY_MS);
      if (answersSince === null) return;
      show(NOT_SO_FAR, () => {
        isWanted = true;
        show(UNDER_WAY);
        resolve();
      });
    });
  }
  return null;
}

/**
 * Ask before something is deleted for good: its name must be typed. `act(once)` deletes it, as `submit` of `ask` does.
 * `note`: an element below the consequence.
 */
export function confirmDelete(kind, name, consequence, act, note = null) {
  const typed = typedName(name, "delete");
  return ask(
    `Delete ${kind} ${name}?`,
    [h("p", {}, consequence), note, typed.field],
    "Delete",
    async (_, once) => {
      typed.check();
      await act(once);
      return true;
    },
    { danger: true },
  );
}

/** Return a field in which a name must be typed, and `check`, which raises an error if it has another text. */
export function typedName(name, verb) {
  const input = h("input", { name: "name", autocomplete: "off", spellcheck: "false", required: true });
  const check = () => {
    if (input.value !== name && input.value !== marked(name)) throw new Error(`This is not “${name}”.`);
  };
  return { field: field(`Type ${name} to ${verb} it`, input), check };
}

/** Return an input with its label, and a hint below it. */
export function field(label, input, hint = "") {
  return h("label", { class: "field" }, h("span", {}, label), input, hint ? h("small", {}, hint) : null);
}

/** Return a checkbox with its label. */
export function check(label, props = {}) {
  return h("label", { class: "check" }, h("input", { type: "checkbox", ...props }), h("span", {}, label));
}

/** Return a choice. `options`: [value, text]. */
export function choice(options, props = {}) {
  const select = h("select", props, options.map(([value, text]) => h("option", { value }, text)));
  if (props.value !== undefined) select.value = props.value;
  return select;
}
