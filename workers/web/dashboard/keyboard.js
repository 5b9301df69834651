// Keyboard navigation.

const ITEM = "[data-subject]";
const TAB_STOP = `${ITEM}[tabindex="0"]`;

// Make a list of services or nodes a single tab stop. Returns a function that restores the stop after a redraw.
export function enableArrowKeys(container) {
  const items = () => [...container.querySelectorAll(ITEM)];
  container.addEventListener("focusin", ({ target }) => {
    if (!target.matches(ITEM)) return;
    for (const item of container.querySelectorAll(TAB_STOP)) item.tabIndex = -1;
    target.tabIndex = 0;
  });
  container.addEventListener("keydown", (event) => {
    const all = items();
    const index = all.indexOf(document.activeElement);
    if (index < 0) return;
    const column = all[index].getBoundingClientRect().left;
    const inColumn = (item) => Math.abs(item.getBoundingClientRect().left - column) < 4;
    const next = {
      ArrowRight: () => all[index + 1],
      ArrowLeft: () => all[index - 1],
      ArrowDown: () => all.slice(index + 1).find(inColumn),
      ArrowUp: () => all.slice(0, index).reverse().find(inColumn),
      Home: () => all[0],
      End: () => all.at(-1),
    }[event.key]?.();
    if (next) {
      event.preventDefault();
      next.focus();
    }
  });
  return () => {
    const first = container.querySelector(ITEM);
    if (first && !container.querySelector(TAB_STOP)) first.tabIndex = 0;
  };
}
