// The row of a service. It is created once and then updated in place.

import {
  collator,
  createElement,
  formatBytes,
  formatPercent,
  formatTime,
  formatUptime,
  pluralize,
  serviceColour,
  setText,
} from "./helpers.js";

export const COLUMNS = ["State", "Running", "Uptime", "Restarts", "CPU", "Memory"];
const TONES = {
  running: "good",
  complete: "good",
  starting: "busy",
  updating: "busy",
  "rolling back": "busy",
  waiting: "busy",
  backoff: "busy",
  terminating: "busy",
  scheduled: "quiet",
  exited: "quiet",
  stopped: "quiet",
};

export const statusClass = (service) => TONES[service.state] ?? "bad";
export const hasProblem = (service) => service.problem;
export const isUpdating = (service) => ["updating", "rolling back"].includes(service.state);
export const bySeverity = (a, b) => a.severity - b.severity || collator.compare(a.name, b.name);

export const describeReleases = ({ releases }) =>
  releases.map(([name, count]) => `${name} on ${pluralize(count, "replica")}`).join(", ");

export function describeLastRun({ last }) {
  return last ? `${formatTime(last.at)} (${last.outcome})` : "none yet";
}

export function describeNextRun({ next }) {
  return typeof next === "number" ? formatTime(next).replace(/(\d\d:\d\d):00$/, "$1") : next;
}

function createRow(id) {
  const button = createElement("button");
  button.tabIndex = -1; // rows are reached with the arrow keys
  button.dataset.subject = `service/${id}`;
  const cells = COLUMNS.map((title) => {
    const cell = createElement("td", "", title.toLowerCase());
    cell.dataset.title = title;
    return cell;
  });
  cells[0].append(createElement("span"));
  const name = createElement("th", "", "name", button, createElement("span", "", "dim"));
  name.scope = "row";
  const row = createElement("tr", "", "service", name, ...cells, createElement("td", "", "note"));
  row.style.setProperty("--tone", serviceColour(id));
  return row;
}

export function serviceRow(service, usage, existing) {
  const row = existing ?? createRow(service.id);
  const [name, state, running, uptime, restarts, cpu, memory, note] = row.children;
  const isJob = service.mode.endsWith("job") || service.schedule;
  const isActive = service.restarts !== null;
  const measured = isActive && usage;
  setText(name.firstChild, service.name);
  setText(name.lastChild, service.image === "host" ? service.command : service.image);
  setText(state.firstChild, service.state, `status ${statusClass(service)}`);
  const count = isJob ? service.running : `${service.running}/${service.wanted}`;
  setValue(running, isJob && !isActive ? null : count);
  running.classList.toggle("busy", !isJob && isActive && service.running < service.wanted);
  setValue(uptime, measured ? formatUptime(usage.uptime) : null);
  setValue(restarts, service.restarts);
  restarts.classList.toggle("busy", service.restarts > 0);
  setValue(cpu, measured ? formatPercent(usage.cpu) : null);
  setValue(memory, measured ? formatBytes(usage.memory) : null);
  setText(note, describe(service), hasProblem(service) ? `note ${statusClass(service)}` : "note");
  return row;
}

function setValue(cell, value) {
  setText(cell, String(value ?? "–"));
  cell.classList.toggle("none", value === null);
}

function describe(service) {
  const { schedule, why } = service;
  const isExplained = service.state !== "stopped" && !schedule?.last?.outcome.includes(why);
  const parts = isUpdating(service)
    ? [`${service.new} of ${service.wanted} updated`, why]
    : [isExplained && why, describeReleases(service)];
  if (schedule)
    parts.push(`Last run: ${describeLastRun(schedule)}`, `Next run: ${describeNextRun(schedule)}`);
  return parts.filter(Boolean).join(" · ");
}
