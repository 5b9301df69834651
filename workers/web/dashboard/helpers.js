// DOM and formatting helpers. User-supplied strings are always set as text, never as HTML.

export const $ = (id) => document.getElementById(id);

export function createElement(tag, text = "", className = "", ...children) {
  const element = document.createElement(tag);
  if (text !== "") element.textContent = text;
  if (className) element.className = className;
  element.append(...children);
  return element;
}

// Skip unchanged values, which keeps updates fast with thousands of tiles.
export function setText(element, text, className) {
  if (element.textContent !== text) element.textContent = text;
  if (className !== undefined && element.className !== className) element.className = className;
}

export function setWidth(element, fraction) {
  const width = `${Math.max(0, Math.min(100, Math.round(fraction * 1000) / 10))}%`;
  if (element.style.width !== width) element.style.width = width;
}

// Replace the children only if the data has changed, to preserve the focus and the selection.
export function renderIfChanged(element, data, createChildren) {
  const key = JSON.stringify([data, new Date().getDate()]); // today's times have no date
  if (element.renderedKey !== key) element.replaceChildren(...createChildren());
  element.renderedKey = key;
}

// Move only the children whose position changed, to preserve the focus.
export function syncChildren(list, children) {
  const kept = new Set(children);
  for (const child of [...list.children]) if (!kept.has(child)) child.remove();
  children.forEach((child, index) => {
    if (list.children[index] !== child) list.insertBefore(child, list.children[index] ?? null);
  });
}

// Return a Map with a list of items for each key. An item can have several keys.
export function groupBy(items, keysOf) {
  const groups = new Map();
  for (const item of items) {
    for (const key of keysOf(item)) {
      if (!groups.has(key)) groups.set(key, []);
      groups.get(key).push(item);
    }
  }
  return groups;
}

export const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));
export const collator = new Intl.Collator("en", { numeric: true });
export const pluralize = (count, noun) => `${count} ${noun}${count === 1 ? "" : "s"}`;
export const formatGiB = (bytes) => `${Number((bytes / 2 ** 30).toFixed(1))} GiB`;
export const formatDate = (seconds) => new Date(seconds * 1000).toLocaleDateString("en-CA");
export const formatPercent = (value) => `${Number(value.toFixed(value < 10 ? 1 : 0))}%`;

export function formatBytes(bytes) {
  const [size, unit] = bytes >= 2 ** 30 ? [2 ** 30, "GiB"] : [2 ** 20, "MiB"];
  return `${Number((bytes / size).toFixed(1))} ${unit}`;
}

export function formatUptime(seconds) {
  const [minutes, hours, days] = [60, 3600, 86400].map((size) => Math.floor(seconds / size));
  if (days > 0) return `${days} d ${hours % 24} h`;
  if (hours > 0) return `${hours} h ${minutes % 60} min`;
  return minutes > 0 ? `${minutes} min` : `${Math.max(0, Math.floor(seconds))} s`;
}

export function formatTime(seconds) {
  const date = new Date(seconds * 1000);
  const time = date.toTimeString().slice(0, 8);
  if (date.toDateString() === new Date().toDateString()) return time;
  if (Math.abs(date - Date.now()) > 180 * 86400e3)
    return `${formatDate(seconds)} ${time.slice(0, 5)}`;
  return `${date.toLocaleDateString("en-GB", { day: "numeric", month: "short" })} ${time.slice(0, 5)}`;
}

export function formatDuration(seconds) {
  for (const [size, unit] of [
    [86400, "day"],
    [3600, "hour"],
    [60, "minute"],
  ]) {
    if (seconds >= 2 * size) return pluralize(Math.floor(seconds / size), unit);
  }
  return seconds >= 60 ? "a minute" : "less than a minute";
}

// Each service gets a distinct colour until they run out. Red is reserved for errors.
const COLOUR_COUNT = 29;
const slots = new Map();
const usedSlots = new Set();

export function serviceColour(id) {
  if (!slots.has(id)) {
    let slot = 0;
    for (const letter of id) slot = (slot * 31 + letter.charCodeAt(0)) % COLOUR_COUNT;
    for (let tries = 0; usedSlots.has(slot) && tries < COLOUR_COUNT; tries += 1)
      slot = (slot + 11) % COLOUR_COUNT;
    usedSlots.add(slot);
    slots.set(id, slot);
  }
  const slot = slots.get(id);
  return `hsl(${25 + slot * 11} 52% ${slot % 2 ? 46 : 60}%)`;
}
