// Builds and updates elements. Text always enters the document as text, never as markup.

export const byId = (id) => document.getElementById(id);

/**
 * Spells out the invisible characters that change the direction of text, as in `\u202e`. With them, a
 * name could look like another one, or turn its neighbours around.
 */
function neutral(text) {
  const escape = (control) => `\\u${control.codePointAt(0).toString(16).padStart(4, "0")}`;
  return String(text ?? "").replace(/\p{Bidi_Control}/gu, escape);
}

const neutralChild = (child) => (typeof child === "string" ? neutral(child) : child);

/** Creates an HTML element. Children are elements or texts. */
export function element(tag, className, ...children) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...children.map(neutralChild));
  return made;
}

/** Creates an SVG element. */
export function shape(tag, attributes, ...children) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children.map(neutralChild));
  return made;
}

/** Leaves an unchanged text alone, so that the user can select and copy it. */
export function setText(target, text) {
  const shown = neutral(text);
  if (target.textContent !== shown) target.textContent = shown;
}

/** Gives `parent` exactly `count` children, and keeps those that it has. */
export function resize(parent, count, create) {
  while (parent.children.length > count) parent.lastElementChild.remove();
  while (parent.children.length < count) parent.append(create());
}

/**
 * Updates a table in place, so that the focus stays. A cell is a text, or `{text, className, title,
 * href}`. It also takes the class of its heading.
 */
export function fillTable(table, rows, selectedIndex = -1) {
  const headings = [...table.tHead.rows[0].cells];
  const body = table.tBodies[0];
  resize(body, rows.length, () => element("tr", "", ...headings.map(() => element("td"))));
  rows.forEach((cells, index) => {
    body.rows[index].classList.toggle("selected", index === selectedIndex);
    cells.forEach((cell, column) => {
      const { text, className = "", title = "", href } = typeof cell === "string" ? { text: cell } : cell;
      const target = body.rows[index].cells[column];
      Object.assign(target, { title: neutral(title), className: `${headings[column].className} ${className}` });
      if (href) {
        resize(target, 1, () => element("a"));
        target.firstElementChild.href = href;
      }
      setText(href ? target.firstElementChild : target, text);
    });
  });
}

/** Returns the address of a view and of what is selected in it. */
export const place = (...parts) => `#${parts.map(encodeURIComponent).join("/")}`;
