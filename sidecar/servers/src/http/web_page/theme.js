// Light or dark: as the system has it, until the user chooses.

const system = matchMedia("(prefers-color-scheme: dark)");
const root = document.documentElement;

/** Browsers that block storage throw on each access. The choice then lasts until the next load. */
function storage(action) {
  try {
    return action(localStorage);
  } catch {
    return null;
  }
}

/** Applies the theme, and returns the function that switches it. */
export function startTheme(onChange) {
  let chosen = storage((store) => store.getItem("tidings.theme"));
  const apply = () => {
    root.dataset.theme = chosen ?? (system.matches ? "dark" : "light");
    onChange();
  };
  system.addEventListener("change", apply);
  apply();
  return () => {
    chosen = root.dataset.theme === "dark" ? "light" : "dark";
    storage((store) => store.setItem("tidings.theme", chosen));
    apply();
  };
}
