// Elements, and numbers and times in words. Users' text is set as text, never as HTML.

export const $ = (id) => document.getElementById(id);

export function make(tag, text = "", name = "", ...children) {
  const made = document.createElement(tag);
  if (text !== "") made.textContent = text;
  if (name) made.className = name;
  made.append(...children);
  return made;
}

// What stays the same is not touched: so a thousand tiles are looked through in no time.
export function put(element, text, name) {
  if (element.textContent !== text) element.textContent = text;
  if (name !== undefined && element.className !== name) element.className = name;
}

export function widen(element, share) {
  const width = `${Math.max(0, Math.min(100, Math.round(share * 1000) / 10))}%`;
  if (element.style.width !== width) element.style.width = width;
}

export const order = new Intl.Collator("en", { numeric: true });
export const counted = (count, what) => `${count} ${what}${count === 1 ? "" : "s"}`;
export const gibibytes = (bytes) => `${Number((bytes / 2 ** 30).toFixed(1))} GiB`;
export const day = (seconds) => new Date(seconds * 1000).toLocaleDateString("en-CA");

export function moment(seconds) {
  const at = new Date(seconds * 1000);
  const time = at.toTimeString().slice(0, 8);
  if (at.toDateString() === new Date().toDateString()) return time;
  return `${at.toLocaleDateString("en-GB", { day: "numeric", month: "short" })} ${time.slice(0, 5)}`;
}

export function span(seconds) {
  for (const [size, name] of [[86400, "day"], [3600, "hour"], [60, "minute"]]) {
    if (seconds >= 2 * size) return counted(Math.floor(seconds / size), name);
  }
  return seconds >= 60 ? "a minute" : "less than a minute";
}

// Each service has a colour of its own, as long as there are enough. Red is left to what is wrong.
const COLOURS = 29;
const slots = new Map();
const taken = new Set();

export function colour(id) {
  if (!slots.has(id)) {
    let slot = 0;
    for (const letter of id) slot = (slot * 31 + letter.charCodeAt(0)) % COLOURS;
    for (let tries = 0; taken.has(slot) && tries < COLOURS; tries += 1) slot = (slot + 11) % COLOURS;
    taken.add(slot);
    slots.set(id, slot);
  }
  const slot = slots.get(id);
  return `hsl(${25 + slot * 11} 52% ${slot % 2 ? 46 : 60}%)`;
}
