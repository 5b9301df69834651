// Dashboard entry point: apply updates from the feed and redraw the parts that changed.

import { hide, isOpen, isShowing, journalItem, refresh, show } from "./details.js";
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
} from "./helpers.js";
import { readRecords, request } from "./session.js";

const RETRY_MILLISECONDS = 2000;
const MAX_JOURNAL_ENTRIES = 60;
const MAX_MANAGER_LAG = 5; // seconds of lag at which a manager is shown as behind
const KINDS = ["service", "node", "vitals", "usage", "deployment", "domain"];
const cluster = { ...Object.fromEntries(KINDS.map((kind) => [kind, new Map()])), readOnly: true };
const elements = { node: new Map(), service: new Map() };
const tabStopUpdaters = [enableArrowKeys($("services")), enableArrowKeys($("nodes"))];

function handleUpdate(update) {
  if (update.lost) {
    const cause = cluster.isOneServer
      ? "swarmd is not responding"
      : "This node cannot reach a manager";
    drawDisconnected(`${cause}; retrying`, "swarmd status");
    return;
  }
  cluster.readOnly = update.readOnly;
  cluster.isAdmin = update.isAdmin;
  if (update.all) reset();
  applyUpdate(update);
  const managers = [...cluster.node.values()].filter((node) => node.manager);
  document.body.classList.remove("stale");
  drawMode();
  setText($("totals"), describeTotals().join(" · "));
  drawProblems(update.wrong, update.more);
  drawLists();
  drawManagers(managers, update);
  drawJournal(update);
  if (update.all) syncDetails();
  else if (
    isOpen() &&
    ["node", "service", "vitals"].some((kind) =>
      Object.keys(update[kind]).some((id) => isShowing(kind === "vitals" ? "node" : kind, id)),
    )
  )
    refresh(cluster);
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
    `${pluralize(running, "task")} running`,
  ];
}

// Keep the last known state visible, but mark it as outdated.
function drawDisconnected(message, command) {
  document.body.classList.add("stale");
  drawProblems([[message, command]]);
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

async function followFeed() {
  try {
    const response = await request("/live");
    if (response.status === 403) {
      drawDisconnected("This session has ended", "swarmctl ui");
      return;
    }
    if (response.ok) for await (const updates of readRecords(response)) updates.forEach(handleUpdate);
  } catch (error) {
    console.error(error);
  }
  drawDisconnected("Connection to swarmd lost; retrying", "swarmd status");
  setTimeout(followFeed, RETRY_MILLISECONDS);
}

followFeed();
