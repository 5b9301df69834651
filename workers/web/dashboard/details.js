// The details panel of a service or node.

import { drawActions } from "./actions.js";
import { followLogs } from "./logs.js";
import { followUsage } from "./usage.js";
import { describeResources } from "./nodes.js";
import {
  describeLastRun,
  describeNextRun,
  describeReleases,
  isUpdating,
  statusClass,
} from "./services.js";
import {
  $,
  createElement,
  formatDate,
  formatTime,
  pluralize,
  renderIfChanged,
  setText,
} from "./helpers.js";
import { requestJson, sessionEnd } from "./session.js";

const MIN_REFRESH_MS = 1000;
const BACKOFF_FACTOR = 5; // wait this multiple of the request time, to limit load on the leader
let selected = null; // {kind, id} of the object on display, and its tasks' error lines
let streams = null; // AbortController of the logs and the usage graphs
let busy = false;
let refreshQueued = false;

export const isOpen = () => selected !== null;
const isShowing = (kind, id) => selected?.kind === kind && selected.id === id;

export function show(kind, id, cluster) {
  if (isShowing(kind, id)) return;
  streams?.abort();
  selected = { kind, id };
  $("details").hidden = false;
  $("details").scrollTop = 0;
  drawError("");
  for (const part of ["waiting", "tasks", "details-journal", "slots", "more-tasks", "log-nodes"])
    renderIfChanged($(part), null, () => []);
  $("service-section").hidden = kind === "node";
  if (kind === "service") {
    streams = new AbortController();
    const signal = AbortSignal.any([streams.signal, sessionEnd]);
    const service = cluster.service.get(id);
    followLogs(service, (line) => nameReplica(service, line, cluster), signal);
    followUsage(id, signal);
  }
  refresh(cluster);
  $("close").focus();
}

export function hide() {
  streams?.abort();
  $("details").hidden = true;
  for (const id of ["details", "logs", "usage"]) $(id).classList.remove("stale");
  selected = null;
}

// Name a replica as `swarmd logs` does on a terminal.
function nameReplica({ name, stack, mode }, { slot, node }, cluster) {
  const number = slot && !mode.endsWith("job") ? `.${slot}` : "";
  const host = cluster.isOneServer ? "" : `@${nameNode(node, cluster)}`;
  return `${name.startsWith(`${stack}_`) ? name.slice(stack.length + 1) : name}${number}${host}`;
}

const nameNode = (id, cluster) => cluster.node.get(id)?.name ?? id.slice(0, 12);

function drawError(text) {
  setText($("details-error"), text);
  $("details").classList.toggle("stale", Boolean(text));
}

export async function refresh(cluster) {
  if (!selected) return;
  const subject = selected;
  const item = cluster[subject.kind].get(subject.id);
  const mayAct = !cluster.readOnly && (subject.kind === "service" || cluster.isAdmin);
  drawActions($("actions"), item && mayAct ? item.actions : [], item);
  if (!item) {
    streams?.abort();
    drawError(`${$("details-title").textContent} has been removed.`);
    return;
  }
  setText($("details-title"), item.name);
  drawSummary(subject.kind, item, cluster);
  if (sessionEnd.aborted) return;
  if (busy) {
    refreshQueued = true;
    return;
  }
  busy = true;
  const start = performance.now();
  const isCurrent = () => selected === subject && cluster[subject.kind].has(subject.id);
  try {
    const details = await requestJson(`/${subject.kind}/${subject.id}`);
    if (isCurrent()) draw(subject.kind, item, details, cluster);
  } catch (error) {
    if (isCurrent()) drawError(`These details are outdated: ${error.message}`);
  }
  setTimeout(
    () => {
      busy = false;
      if (refreshQueued) refresh(cluster);
      refreshQueued = false;
    },
    Math.max(MIN_REFRESH_MS, BACKOFF_FACTOR * (performance.now() - start)),
  );
}

function drawSummary(kind, item, cluster) {
  const rows = summaryRows(kind, item, cluster);
  renderIfChanged($("summary"), rows, () =>
    rows.flatMap(([name, text, className]) => [
      createElement("dt", name),
      createElement("dd", text, className),
    ]),
  );
}

function describeFailure({ at, error, task }) {
  return [formatTime(at), error, selected.said?.[task]].filter(Boolean).join(": ");
}

function summaryRows(kind, item, cluster) {
  if (kind === "service") {
    const update = isUpdating(item) ? `, ${item.new} updated` : "";
    return [
      ["State", item.state, statusClass(item)],
      ["Reason", item.why],
      ["Release", item.revision && `${item.stack ? "its own " : ""}revision ${item.revision}`],
      ["Commit", item.commit],
      ["Also runs", describeReleases(item)],
      ["Last failure", item.failure && describeFailure(item.failure)],
      ["Last run", item.schedule && describeLastRun(item.schedule)],
      ["Next run", item.schedule && describeNextRun(item.schedule)],
      ["Running", item.wanted > 0 && `${item.running} of ${item.wanted}${update}`],
      ["Stack", item.stack],
      ["Image", item.image !== "host" && item.image],
      ["Command", item.command, "command"],
      ["Ports", item.ports],
      ["Mode", item.mode],
    ].filter(([, text]) => text);
  }
  const vitals = cluster.vitals.get(item.id);
  const role = item.leader ? "manager, leader" : item.manager ? "manager" : "worker";
  const state = item.state === "ready" && item.degraded ? "degraded" : item.state;
  return [
    ["State", `${state}, ${item.availability}`, state === "ready" ? "good" : "bad"],
    ["Role", vitals?.lag ? `${role}, ${vitals.lag} s behind the leader` : role],
    ["Rack", item.rack],
    ...describeResources(item, vitals).map((text) => text.split(": ")),
    ["Certificate", vitals?.ends ? `valid until ${formatDate(vitals.ends)}` : ""],
  ].filter(([, text]) => text);
}

function draw(kind, item, details, cluster) {
  selected.said = details.said;
  drawError("");
  drawSummary(kind, cluster[kind].get(item.id), cluster);
  const nodeName = (id) => nameNode(id, cluster);
  const { journal, tasks, ...placement } = details;
  renderIfChanged($("waiting"), [placement, item.problems, item.degraded], () =>
    kind === "service" ? details.waiting.map(drawPlacement) : drawNodeLimits(item, details),
  );
  renderIfChanged($("slots"), [tasks, item.version], () =>
    kind === "service" ? drawTaskSquares(item, tasks, nodeName) : [],
  );
  renderIfChanged($("tasks"), tasks, () => tasks.map((task) => createTaskRow(task, cluster)));
  const more = details.count - tasks.length;
  setText($("more-tasks"), more > 0 ? `and ${more} more: swarmctl ${kind} ps ${item.name}` : "");
  renderIfChanged($("details-journal"), journal, () =>
    journal.map((entry) => journalItem(entry, cluster)),
  );
  const down = [...new Set(tasks.map((task) => task.node))]
    .filter((id) => cluster.node.get(id)?.state === "down")
    .map(nodeName);
  const notice = `Output may be missing from nodes that are down: ${abbreviate(down)}`;
  renderIfChanged($("log-nodes"), down, () => (down.length ? [notice] : []));
}

function createTaskRow(task, cluster) {
  const isGood = task.state === "running" || task.state === "complete";
  const cells = [
    createElement("td", task.slot ? `${task.service}.${task.slot}` : task.service),
    createElement("td", task.node && nameNode(task.node, cluster), "cluster-only"),
    createElement("td", task.state, isGood ? "good" : task.error ? "bad" : ""),
    createElement("td", formatTime(task.since)),
    createElement("td", task.error),
  ];
  return createElement("tr", "", task.over ? "finished" : "", ...cells);
}

// Draw a square for each active task, to show the progress of a rolling update.
function drawTaskSquares(service, tasks, nodeName) {
  const active = tasks.filter((task) => !task.over);
  return active.map((task) => {
    const state =
      task.state !== "running"
        ? "starting"
        : task.version === service.version
          ? "current"
          : "outdated";
    const element = createElement("i", "", state);
    element.title = `${task.slot || nodeName(task.node)}: ${task.state}${state === "outdated" ? ", previous version" : ""}`;
    return element;
  });
}

// Draw each node under the first filter that rejects it, followed by the eligible nodes.
function drawPlacement(placement) {
  const container = createElement(
    "div",
    "",
    "placement",
    createElement("h3", `${pluralize(placement.alike, "replica")} waiting`),
    createElement("p", placement.reason, "bad"),
  );
  const list = createElement("ul", "", "filters");
  const rows = placement.filters.filter(([, groups]) => groups.length);
  for (const [filter, groups] of rows) {
    const rejected = groups.reduce((sum, [, names]) => sum + names.length, 0);
    const reasons = groups
      .slice(0, 4)
      .map(([detail, names]) =>
        createElement("span", `${abbreviate(names)}${detail ? `: ${detail}` : ""}`, "dim"),
      );
    if (groups.length > 4)
      reasons.push(
        createElement("span", `and ${pluralize(groups.length - 4, "other reason")}`, "dim"),
      );
    list.append(
      createElement(
        "li",
        "",
        "",
        createElement("b", filter),
        createElement("span", `−${rejected}`, "bad"),
        drawDots(
          groups.flatMap(([, names]) => names),
          "no",
        ),
        ...reasons,
      ),
    );
  }
  list.append(
    createElement(
      "li",
      "",
      "",
      createElement("b", "eligible"),
      createElement("span", String(placement.fitting), placement.fitting ? "good" : "bad"),
      drawDots(Array(Math.min(placement.fitting, 1000)).fill(""), "yes"),
    ),
  );
  container.append(
    createElement(
      "p",
      `Rejections by scheduler filter, out of ${pluralize(placement.nodes, "node")}:`,
      "dim",
    ),
    list,
  );
  return container;
}

function drawDots(names, className) {
  return createElement(
    "span",
    "",
    "dots",
    ...names.map((name) => {
      const element = createElement("i", "", className);
      element.title = name;
      return element;
    }),
  );
}

const abbreviate = (names) =>
  names.length > 5
    ? `${names.slice(0, 4).join(", ")} and ${names.length - 4} more`
    : names.join(", ");

function drawNodeLimits(node, details) {
  const tone = node.degraded ? "bad" : "busy";
  const parts = node.problems.map((problem) => createElement("p", problem, tone));
  if (details.closed)
    parts.push(createElement("p", `Not accepting replicas: ${details.closed}`, "busy"));
  if (details.refused.length) {
    parts.push(
      createElement("h3", "Waiting replicas that cannot run on this node"),
      createElement(
        "ul",
        "",
        "",
        ...details.refused.map(([count, reason]) =>
          createElement("li", `${pluralize(count, "replica")}: ${reason}`),
        ),
      ),
    );
  }
  if (details.ports.length)
    parts.push(createElement("p", `Ports in use on the host: ${details.ports.join(", ")}`, "dim"));
  return parts;
}

const BAD_EVENTS = new Set([
  "failed",
  "crashed",
  "rejected",
  "down",
  "held",
  "given up",
  "orphaned",
  "lost track",
]);
const GOOD_EVENTS = new Set([
  "ready",
  "completed",
  "released",
  "joined",
  "created",
  "backed up",
  "activated",
]);

export function journalItem(entry, cluster) {
  const subject = entry.service || nameNode(entry.node, cluster);
  const since = entry.first ? ` (first at ${formatTime(entry.first)})` : "";
  const tasks = entry.count ? ` (${pluralize(entry.count, "task")})` : "";
  const text = createElement(
    "span",
    "",
    "",
    createElement("b", subject),
    ` ${entry.event}${tasks}${entry.reason ? `: ${entry.reason}` : ""}${since}`,
  );
  const element = createElement(
    "li",
    "",
    BAD_EVENTS.has(entry.what) ? "bad" : GOOD_EVENTS.has(entry.what) ? "good" : "",
    createElement("time", formatTime(entry.at)),
    text,
  );
  return element;
}
