// The logs of a service, in time order, with a search field.

import { $, createElement, formatDate, setText } from "./helpers.js";
import { readRecords, request } from "./session.js";

const MAX_LINES = 2000;
let lines = []; // {at, searchText, element}, sorted by time

export async function followLogs(id, signal) {
  lines = [];
  $("logs").replaceChildren();
  $("log-search").value = "";
  drawCount();
  try {
    const response = await request(`/logs/${id}`, { signal });
    if (!response.ok) return;
    for await (const records of readRecords(response)) {
      if (signal.aborted) return;
      addLines(records);
    }
  } catch {
    // The panel was closed, or no manager is reachable, which the banner already reports.
  }
}

// Nodes send the backlog task by task, so a line may belong before those already shown.
function addLines(records) {
  const container = $("logs");
  const atEnd = container.scrollTop + container.clientHeight > container.scrollHeight - 30;
  for (const record of records.sort((a, b) => a.at - b.at).slice(-MAX_LINES)) {
    const index = lines.findLastIndex((line) => line.at <= record.at) + 1;
    const line = createLine(record);
    container.insertBefore(line.element, lines[index]?.element ?? null);
    lines.splice(index, 0, line);
    if (lines.length > MAX_LINES) lines.shift().element.remove();
  }
  drawCount();
  if (atEnd) container.scrollTop = container.scrollHeight;
}

function createLine({ at, task, text }) {
  const date = new Date(at * 1000);
  const day = date.toDateString() === new Date().toDateString() ? "" : `${formatDate(at)} `;
  const milliseconds = String(date.getMilliseconds()).padStart(3, "0");
  const time = createElement("time", `${day}${date.toTimeString().slice(0, 8)}.${milliseconds}`);
  time.dateTime = date.toISOString();
  const element = createElement("span", "", "line", time, ` ${task} | ${text}\n`);
  return applySearch({ at, element, searchText: `${task} | ${text}`.toLowerCase() });
}

function applySearch(line) {
  line.element.hidden = !line.searchText.includes($("log-search").value.toLowerCase());
  return line;
}

function drawCount() {
  const matches = lines.filter((line) => !line.element.hidden).length;
  setText($("log-count"), $("log-search").value ? `${matches} of ${lines.length} lines` : "");
}

$("log-search").oninput = () => {
  lines.forEach(applySearch);
  drawCount();
  $("logs").scrollTop = $("logs").scrollHeight;
};
