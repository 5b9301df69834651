// Dashboard entry point: apply updates from the feed and redraw the parts that changed.

import { hide, isOpen, journalItem, refresh, show } from "./details.js";
import { enableArrowKeys } from "./keyboard.js";
import { describeNode, layoutNodes, nodeTile } from "./nodes.js";
import { serviceRow } from "./services.js";
import { drawStacks } from "./stacks.js";
import {
  $,
  collator,
  createElement,
  formatDate,
  formatDuration,
  pluralize,
  renderIfChanged,
  serviceColour,
  setText,
  sleep,
} from "./helpers.js";
import { endSession, readRecords, request, sessionEnd } from "./session.js";
import { markCurrent, markStale } from "./stale.js";

const RETRY_MS = 1000;
const RECONNECT_MS = 60_000; // as long as a command waits for swarmd
const SILENCE_MS = 15_000; // The node sends an update at least every five seconds.
const MAX_JOURNAL_ENTRIES = 60;
const MAX_MANAGER_LAG = 5; // seconds of lag at which a manager is shown as behind
const KINDS = ["service", "node", "vitals", "usage", "deployment", "history", "domain"];
const cluster = { ...Object.fromEntries(KINDS.map((kind) => [kind, new Map()])), readOnly: true };
const elements = { node: new Map(), service: new Map() };
const tabStopUpdaters = [enableArrowKeys($("services")), enableArrowKeys($("nodes"))];

let silence = null; // the timer that detects a connection or a node that hangs

function handleUpdate(update) {
  if (update.ended) {
    drawEnded("swarmd has stopped, so this session has ended");
    return;
  }
  if (update.lost || update.error) {
    const cause = cluster.isOneServer
      ? "swarmd is not responding"
      : "This node cannot reach a manager";
    drawDisconnected(`${cause}; retrying`, "swarmd status");
    return;
  }
  cluster.version ??= update.version;
  if (update.version !== cluster.version) {
    location.reload(); // After an upgrade, this script may not understand the updates.
    return;
  }
  cluster.readOnly = update.readOnly;
  cluster.isAdmin = update.isAdmin;
  if (update.all) reset();
  applyUpdate(update);
  const managers = [...cluster.node.values()].filter((node) => node.manager);
  markCurrent();
  watchSilence();
  $("read-only").hidden = $("details-read-only").hidden = !update.readOnly;
  drawMode();
  setText($("totals"), describeTotals().join(" · "));
  drawProblems(update.wrong, update.more);
  drawLists();
  drawManagers(managers, update);
  drawJournal(update);
  if (update.all && !isOpen()) syncDetails();
  else refresh(cluster);
}

function watchSilence() {
  clearTimeout(silence);
  silence = setTimeout(drawDisconnected, SILENCE_MS, "swarmd is not responding", "swarmd status");
}

// With one node, the page lists programs, and the sections about the cluster start collapsed.
function drawMode() {
  const isOneServer = cluster.node.size === 1;
  if (isOneServer === cluster.isOneServer) return;
  cluster.isOneServer = isOneServer;
  document.body.classList.toggle("one-server", isOneServer);
  $("infrastructure").hidden = false;
  $("infrastructure").open = !isOneServer;
  setText($("services-title"), isOneServer ? "Programs" : "Services");
  const hint = isOneServer ? "Find a program" : "Find a service or node";
  $("search").placeholder = $("search").ariaLabel = hint;
}

function describeTotals() {
  if (cluster.isOneServer) {
    const [node] = cluster.node.values();
    return [node.name, pluralize(cluster.service.size, "program")];
  }
  const running = [...cluster.service.values()].reduce((sum, service) => sum + service.running, 0);
  return [
    pluralize(cluster.node.size, "node"),
    pluralize(cluster.service.size, "service"),
    `${pluralize(running, "replica")} running`,
  ];
}

function drawDisconnected(message, command) {
  clearTimeout(silence);
  markStale(`${message}. Run`, command);
  drawProblems([[`${message}. Run`, command]]);
}

function drawEnded(message) {
  endSession();
  drawDisconnected(message, "swarmctl ui");
}

function reset() {
  for (const kind of KINDS) cluster[kind].clear();
  $("nodes").layoutKey = null;
  $("journal").replaceChildren();
}

function applyUpdate(update) {
  for (const kind of KINDS) {
    for (const [id, item] of Object.entries(update[kind])) {
      if (item === null) cluster[kind].delete(id);
      else cluster[kind].set(id, item);
    }
  }
  // Assign colours in name order, so that adjacent services get different ones.
  for (const service of Object.values(update.service)
    .filter(Boolean)
    .sort((a, b) => collator.compare(a.name, b.name)))
    serviceColour(service.id);
  for (const id of Object.keys({ ...update.service, ...update.usage })) {
    redraw("service", id, (service, row) => serviceRow(service, cluster.usage.get(id), row));
  }
  for (const id of new Set([...Object.keys(update.node), ...Object.keys(update.vitals)])) {
    redraw("node", id, (node, existing) => nodeTile(node, cluster.vitals.get(id), existing));
  }
  for (const kind of ["node", "service"]) {
    for (const id of elements[kind].keys()) if (!cluster[kind].has(id)) elements[kind].delete(id);
  }
}

function redraw(kind, id, draw) {
  const item = cluster[kind].get(id);
  if (item) elements[kind].set(id, draw(item, elements[kind].get(id)));
}

function drawLists() {
  const query = $("search").value.trim().toLowerCase();
  const matches = (...texts) => texts.some((text) => text.toLowerCase().includes(query));
  const services = [...cluster.service.values()].filter((service) =>
    matches(service.name, service.stack, service.image, service.state),
  );
  drawStacks(cluster, services, elements.service, Boolean(query));
  const nodes = [...cluster.node.values()].filter(
    (node) => cluster.isOneServer || matches(node.name, node.rack, node.state),
  );
  nodes.sort((a, b) => collator.compare(a.name, b.name) || collator.compare(a.id, b.id));
  layoutNodes($("nodes"), nodes, elements.node);
  $("no-services").hidden = cluster.service.size > 0;
  $("no-matches").hidden =
    !query || services.length + (cluster.isOneServer ? 0 : nodes.length) > 0;
  for (const updateTabStop of tabStopUpdaters) updateTabStop();
}

// Show the most severe problem with a suggested command, and collapse the rest.
function drawProblems(problems, more = 0) {
  const [first, ...others] = problems;
  $("problems").className = first ? "bad" : "good";
  setText($("top-problem"), first ? first[0] : "No problems detected");
  setText($("help"), first ? first[1] : "");
  $("other-problems").hidden = !others.length;
  setText(
    $("other-problems").firstElementChild,
    `and ${pluralize(others.length + more, "other problem")}`,
  );
  const lines = others.map(([message, command]) =>
    createElement("li", `${message} `, "", createElement("code", command)),
  );
  if (more) lines.push(createElement("li", `… and ${more} more`));
  renderIfChanged($("other-problems").lastElementChild, [others, more], () => lines);
}

function drawManagers(managers, { backup, root }) {
  const rows = managers
    .sort((a, b) => collator.compare(a.name, b.name))
    .map((node) => {
      const lag = cluster.vitals.get(node.id)?.lag;
      const isBehind = lag >= MAX_MANAGER_LAG;
      const value =
        node.state !== "ready"
          ? node.state
          : node.leader
            ? "leader"
            : isBehind
              ? `${lag} s behind`
              : lag == null
                ? "follower"
                : "up to date";
      return [node.name, value, node.state !== "ready" || isBehind ? "bad" : "good"];
    });
  const now = Date.now() / 1000;
  const expiries = [...cluster.vitals]
    .filter(([, vitals]) => vitals.ends)
    .map(([id, vitals]) => [vitals.ends, cluster.node.get(id)?.name ?? ""]);
  const [first, name] = expiries.reduce(
    (earliest, expiry) => (expiry[0] < earliest[0] ? expiry : earliest),
    [Infinity, ""],
  );
  if (root) {
    rows.push([
      "Last backup",
      backup ? `${formatDuration(now - backup)} ago` : "none yet",
      backup ? "" : "dim",
    ]);
    rows.push([
      "Next certificate expiry",
      first < Infinity ? `${formatDate(first)} (${name})` : "–",
      "",
    ]);
    rows.push(["Root CA", `until ${formatDate(root)}`, ""]);
  }
  renderIfChanged($("managers"), rows, () =>
    rows.map(([label, value, className]) =>
      createElement(
        "div",
        "",
        "",
        createElement("dt", label),
        createElement("dd", value, className),
      ),
    ),
  );
}

function drawJournal(update) {
  const list = $("journal");
  for (const entry of update.journal) list.prepend(journalItem(entry, cluster));
  while (list.children.length > MAX_JOURNAL_ENTRIES) list.lastChild.remove();
  $("no-journal").hidden = list.children.length > 0;
}

// The URL fragment selects the details panel, so the browser's Back button closes it.
function syncDetails() {
  const [kind, id] = location.hash.slice(1).split("/");
  if (id && cluster[kind]?.has(id)) show(kind, id, cluster);
  else if (isOpen()) close();
}

function close() {
  const subject = location.hash.slice(1);
  hide();
  document.querySelector(`[data-subject="${CSS.escape(subject)}"]`)?.focus();
}

document.addEventListener("click", ({ target }) => {
  const subject = target.closest(".service, .tile-item")?.querySelector("button").dataset.subject;
  if (subject && `#${subject}` !== location.hash) location.hash = subject;
});
function showTooltip({ target }) {
  const tile = target.closest(".tile");
  const node = cluster.node.get(tile?.dataset.subject.slice("node/".length));
  if (node)
    tile.title = describeNode(
      node,
      cluster.vitals.get(node.id),
      (id) => cluster.service.get(id)?.name ?? id,
    );
}
$("nodes").addEventListener("pointerover", showTooltip);
$("nodes").addEventListener("focusin", showTooltip);
$("close").onclick = () => {
  close();
  history.pushState(null, "", location.pathname);
};
$("search").oninput = drawLists;
addEventListener("popstate", syncDetails);
addEventListener("keydown", (event) => {
  if ($("action-dialog").open) return;
  const clearsLogSearch = event.target === $("log-search") && event.target.value;
  if (event.key === "Escape" && isOpen() && !clearsLogSearch) $("close").click();
  if (event.key === "/" && event.target.type !== "search") {
    event.preventDefault();
    $("search").focus();
  }
});

// The port stays open during a restart, so it is closed if no request gets a response.
async function followFeed() {
  let failingSince = null;
  watchSilence();
  while (!sessionEnd.aborted) {
    let failure = {};
    try {
      const response = await request("/live");
      failingSince = null;
      for await (const updates of readRecords(response)) updates.forEach(handleUpdate);
    } catch (error) {
      failure = error;
    }
    failingSince = failure.status ? null : (failingSince ?? Date.now());
    if (sessionEnd.aborted) return;
    if (failure.status === 403) drawEnded("This session has ended");
    else if (failingSince && Date.now() - failingSince > RECONNECT_MS)
      drawEnded("The connection is closed, so this session has ended");
    else drawDisconnected("Connection to swarmd lost; retrying", "swarmd status");
    await sleep(RETRY_MS);
  }
}

followFeed();
