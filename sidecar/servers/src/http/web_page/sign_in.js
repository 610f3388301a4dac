// The dialog that asks for an identity.

import { hasCredentials, useCredentials } from "./api.js";
import { byId, setText } from "./dom.js";

const dialog = byId("sign-in");
const button = byId("identity");

/** Calls `onSignIn` whenever the user has entered credentials. */
export function startSignIn(onSignIn) {
  const form = dialog.querySelector("form");
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    useCredentials(form.elements.user.value.trim(), form.elements.secret.value);
    form.elements.secret.value = "";
    dialog.close();
    onSignIn();
  });
  // The page stores no credentials, so loading it again signs out.
  button.addEventListener("click", () => (button.value ? location.reload() : askForIdentity()));
}

/** Opens the dialog. `refusal` is the node's answer to the present credentials. */
export function askForIdentity(refusal) {
  const isNews = refusal && (hasCredentials() || refusal.status !== 401);
  setText(byId("refusal"), isNews ? `✕ ${refusal.message}` : "");
  showIdentity("");
  if (!dialog.open) dialog.showModal();
}

/** Shows who is signed in. `identity` is null on a node without identities. */
export function showIdentity(identity) {
  button.hidden = identity === null;
  button.value = identity && hasCredentials() ? identity : "";
  setText(button, button.value ? `Sign out ${identity}` : "Sign in");
}
