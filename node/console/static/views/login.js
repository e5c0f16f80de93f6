// Logging in with a password or a token.

import { call } from "../lib/api.js";
import { field } from "../lib/dialog.js";
import { fill, h } from "../lib/dom.js";

/** Show the form. `done`: what comes after it. */
export function showLogin(main, done) {
  document.title = "Log in – Penstock";
  const user = h("input", { name: "user", autocomplete: "username", autocapitalize: "none", spellcheck: "false" });
  const secret = h("input", { name: "secret", type: "password", autocomplete: "current-password", required: true });
  const problem = h("div", { role: "alert" });
  const button = h("button", { class: "primary" }, "Log in");
  const form = h(
    "form",
    { class: "login fields" },
    h("h1", {}, "Log in"),
    problem,
    field("User", user, "Empty with a token."),
    field("Password or token", secret),
    button,
  );
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    button.disabled = true;
    try {
      await call("Login", { user: user.value.trim(), secret: secret.value });
      done();
    } catch (error) {
      fill(problem, h("p", { class: "error" }, error.message));
      button.disabled = false;
      secret.select();
    }
  });
  fill(main, form);
  user.focus();
}
