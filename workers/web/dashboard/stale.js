// Mark the page as outdated, and disable its actions meanwhile.

import { formatTime, setText } from "./helpers.js";

let updatedAt = null;

export const isStale = () => document.body.classList.contains("stale");

// Keep the last known state visible. The notices also cover the details panel and the dialog.
export function markStale(message, command) {
  const age = updatedAt ? `Not updated since ${formatTime(updatedAt)}. ` : "";
  for (const notice of document.querySelectorAll(".stale-notice")) {
    setText(notice.firstElementChild, `${age}${message}`);
    setText(notice.lastElementChild, command);
  }
  setStale(true);
}

export function markCurrent() {
  updatedAt = Date.now() / 1000;
  if (isStale()) setStale(false);
}

// A button that is `isBlocked` stays disabled when the page is current again.
export function enableAction(button) {
  button.disabled = isStale() || Boolean(button.isBlocked);
}

function setStale(value) {
  document.body.classList.toggle("stale", value);
  document.title = value ? "swarmd (not connected)" : "swarmd";
  document.querySelectorAll("[data-action]").forEach(enableAction);
}
