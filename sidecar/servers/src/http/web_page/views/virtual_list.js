// A list of any length. Only the rows in sight exist as elements.

import { element, resize, setText } from "../dom.js";

/** The height of `.row` in the style sheet. */
const ROW_HEIGHT = 32;
const SPARE_ROWS = 6;

export class VirtualList {
  /** The key of the selected item. */
  selected;
  items = [];
  #box;
  #rows = element("div", "rows");
  #empty = element("p", "empty");
  #cells;
  #onSelect;

  /** Items have a `key`. `cells(item)` returns three texts. */
  constructor(box, cells, onSelect) {
    [this.#box, this.#cells, this.#onSelect] = [box, cells, onSelect];
    box.append(this.#rows, this.#empty);
    box.addEventListener("scroll", () => this.#draw());
    box.addEventListener("click", (event) => {
      const row = event.target.closest(".row");
      if (row) onSelect(this.items[row.ariaPosInSet - 1]);
    });
    box.addEventListener("keydown", (event) => {
      const page = Math.floor(box.clientHeight / ROW_HEIGHT);
      const steps = { ArrowDown: 1, ArrowUp: -1, PageDown: page, PageUp: -page, End: Infinity, Home: -Infinity };
      if (!(event.key in steps)) return;
      event.preventDefault();
      this.move(steps[event.key]);
    });
  }

  show(items, textIfEmpty) {
    this.items = items;
    this.#empty.hidden = items.length > 0;
    setText(this.#empty, textIfEmpty);
    this.#rows.style.height = `${items.length * ROW_HEIGHT}px`;
    this.#draw();
  }

  rewind() {
    this.#box.scrollTop = 0;
  }

  /** Selects another item, and scrolls to it. */
  move(steps) {
    const present = this.items.findIndex(({ key }) => key === this.selected);
    const index = Math.min(this.items.length - 1, Math.max(0, present + steps));
    if (index < 0) return;
    const [box, top] = [this.#box, index * ROW_HEIGHT];
    box.scrollTop = Math.max(Math.min(box.scrollTop, top), top + ROW_HEIGHT - box.clientHeight);
    this.selected = this.items[index].key;
    this.#onSelect(this.items[index]);
  }

  #draw() {
    const first = Math.max(0, Math.floor(this.#box.scrollTop / ROW_HEIGHT) - SPARE_ROWS);
    const inSight = this.items.slice(first, first + Math.ceil(this.#box.clientHeight / ROW_HEIGHT) + 2 * SPARE_ROWS);
    this.#rows.style.paddingTop = `${first * ROW_HEIGHT}px`;
    this.#box.removeAttribute("aria-activedescendant");
    resize(this.#rows, inSight.length, () => element("div", "row", element("span", "name"), element("span"), element("span")));
    inSight.forEach((item, index) => {
      const [row, position, isSelected] = [this.#rows.children[index], first + index + 1, item.key === this.selected];
      const id = `${this.#box.id}-${position}`;
      Object.assign(row, { id, role: "option", ariaPosInSet: position, ariaSetSize: this.items.length, ariaSelected: isSelected });
      if (isSelected) this.#box.setAttribute("aria-activedescendant", id);
      this.#cells(item).forEach((text, column) => setText(row.children[column], text));
    });
  }
}
