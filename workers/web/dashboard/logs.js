// The log of a service, with a search field.

import { $, createElement, formatDate, setText, sleep } from "./helpers.js";
import { readRecords, releaseSignal, request } from "./session.js";

const RETRY_MS = 1000;
let lines = []; // {at, task, searchText, element}, oldest first

// Follow the log until `signal` is aborted. `nameOf` returns the name of a line's replica.
export async function followLogs(service, nameOf, signal) {
  clear();
  $("log-search").value = "";
  setText($("log-command"), `swarmd logs --tail all ${service.name}`);
  drawInterruption("");
  while (!signal.aborted) {
    if (!document.hidden) {
      const reading = AbortSignal.any([signal, releaseSignal()]);
      const cause = await readLog(service.id, nameOf, reading).catch((error) => error.message);
      if (signal.aborted) return;
      const problem = `The log is interrupted: ${cause}`;
      drawInterruption(reading.aborted ? "Resuming the log…" : problem);
    }
    await sleep(RETRY_MS);
  }
}

// Return why the stream has ended. Its first lines replace those of the previous stream.
async function readLog(id, nameOf, signal) {
  const container = $("logs");
  let isFirst = true;
  for await (const batches of readRecords(await request(`/logs/${id}`, { signal }))) {
    for (const batch of signal.aborted ? [] : batches) {
      if ("error" in batch) return batch.error;
      drawInterruption("");
      if (!batch.lines.length) continue;
      const { scrollTop } = container;
      const atEnd = scrollTop + container.clientHeight > container.scrollHeight - 30;
      if (isFirst) clear();
      addLines(batch, nameOf, isFirst);
      if (atEnd || isFirst) container.scrollTop = atEnd ? container.scrollHeight : scrollTop;
      isFirst = false;
    }
  }
  return "the stream has ended";
}

function clear() {
  lines = [];
  $("logs").replaceChildren();
  $("log-shortened").hidden = true;
  drawCount();
}

function drawInterruption(text) {
  setText($("log-error"), text);
  $("logs").classList.toggle("stale", Boolean(text));
}

// The earlier lines of a slow node arrive after the first batch, and belong before newer ones.
function addLines({ lines: records, limit, shortened }, nameOf, isFirst) {
  for (const record of records) {
    const precedes = (line) => isFirst || line.at <= record.at || line.task === record.task;
    const index = lines.findLastIndex(precedes) + 1;
    const line = createLine(record, nameOf(record));
    $("logs").insertBefore(line.element, lines[index]?.element ?? null);
    lines.splice(index, 0, line);
  }
  const dropped = lines.splice(0, lines.length - limit);
  for (const line of dropped) line.element.remove();
  if (shortened || dropped.length) $("log-shortened").hidden = false;
  drawCount();
}

function createLine({ at, task, text }, name) {
  const date = new Date(at * 1000);
  const day = date.toDateString() === new Date().toDateString() ? "" : `${formatDate(at)} `;
  const milliseconds = String(date.getMilliseconds()).padStart(3, "0");
  const time = createElement("time", `${day}${date.toTimeString().slice(0, 8)}.${milliseconds}`);
  time.dateTime = date.toISOString();
  const element = createElement("span", "", "line", time, ` ${name} | ${text}\n`);
  return applySearch({ at, task, element, searchText: `${name} | ${text}`.toLowerCase() });
}

function applySearch(line) {
  line.element.hidden = !line.searchText.includes($("log-search").value.toLowerCase());
  return line;
}

function drawCount() {
  const matches = lines.filter((line) => !line.element.hidden).length;
  const total = $("log-shortened").hidden ? lines.length : `the last ${lines.length}`;
  setText($("log-count"), $("log-search").value ? `${matches} of ${total} lines` : "");
}

$("log-search").oninput = () => {
  lines.forEach(applySearch);
  drawCount();
  $("logs").scrollTop = $("logs").scrollHeight;
};
