// The keys that work everywhere on the page. The dialog `keys` lists them.

import { byId } from "./dom.js";

/** `actions` maps keys to functions. `search` has those that work in the search field. */
export function startKeyboard(actions, search) {
  const [field, help] = [byId("search"), byId("keys")];
  byId("help").addEventListener("click", () => help.showModal());
  help.querySelector("button").addEventListener("click", () => help.close());
  const anywhere = { "/": () => field.focus(), "?": () => help.showModal(), ...actions };
  document.addEventListener("keydown", (event) => {
    if (event.ctrlKey || event.metaKey || event.altKey || event.isComposing) return;
    if (document.querySelector("dialog[open]")) return;
    const action = (event.target === field ? search : anywhere)[event.key];
    if (!action) return;
    event.preventDefault();
    action();
  });
}
