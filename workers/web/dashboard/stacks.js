// The card of each stack: its running deployment, services, domains and deployment history.

import { createRollbackButton } from "./actions.js";
import { COLUMNS, bySeverity, hasProblem } from "./services.js";
import {
  $,
  collator,
  createElement,
  formatDate,
  formatTime,
  formatUptime,
  groupBy,
  pluralize,
  renderIfChanged,
  setText,
  setWidth,
  syncChildren,
} from "./helpers.js";

const OUTCOME_TONES = {
  succeeded: "good",
  running: "busy",
  "rolling back": "busy",
  cancelled: "quiet",
};
const cards = new Map(); // by stack name; "" has the services without a stack

// Draw the services that match the search. `rows` has the row of each service by ID.
export function drawStacks(cluster, services, rows, isSearching) {
  const stacks = groupBy(services.sort(bySeverity), (service) => [service.stack]);
  const deployments = groupBy(
    [...cluster.deployment.values()].sort((a, b) => b.sequence - a.sequence),
    (deployment) => deployment.stacks,
  );
  const domains = groupBy(
    [...cluster.domain.values()].sort((a, b) => collator.compare(a.name, b.name)),
    (domain) => [cluster.service.get(domain.service)?.stack],
  );
  for (const [name, history] of deployments)
    if (!isSearching && !stacks.has(name) && history.some(({ active }) => active))
      stacks.set(name, []);
  for (const name of cards.keys()) if (!stacks.has(name)) cards.delete(name);
  const noun = cluster.isOneServer ? "program" : "service";
  for (const [name, members] of stacks) {
    if (!cards.has(name)) cards.set(name, $("stack-template").content.firstChild.cloneNode(true));
    const part = (selector) => cards.get(name).querySelector(selector);
    setText(part("h3"), name || "No stack");
    setText(part(".count"), pluralize(members.length, noun));
    renderIfChanged(part(".services thead"), noun, () => [
      createHeadings([cluster.isOneServer ? "Program" : "Service", ...COLUMNS]),
    ]);
    syncChildren(
      part(".services tbody"),
      members.map((service) => rows.get(service.id)),
    );
    drawDeployments(part, deployments.get(name) ?? [], cluster.readOnly);
    drawDomains(part(".domains"), domains.get(name) ?? [], cluster);
  }
  const isHealthy = (name) => !stacks.get(name).some(hasProblem);
  const names = [...stacks.keys()].sort(
    (a, b) => isHealthy(a) - isHealthy(b) || !a - !b || collator.compare(a, b),
  );
  syncChildren(
    $("services"),
    names.map((name) => cards.get(name)),
  );
}

const createHeadings = (titles) =>
  createElement("tr", "", "", ...titles.map((title) => createElement("th", title)));

const createOutcome = ({ state }) =>
  createElement("span", state, `status ${OUTCOME_TONES[state] ?? "bad"}`);

const describeCommand = ({ action, name }) =>
  action.startsWith("stack ") ? action : `${action} ${name}`;

const describeOrigin = ({ author, started }) =>
  [formatTime(started), author && `by ${author}`].filter(Boolean).join(" ");

function drawDeployments(part, history, readOnly) {
  const active = history.filter((deployment) => deployment.active);
  const ended = history.filter((deployment) => !deployment.active);
  const latest = active.length ? [] : ended.slice(0, 1);
  renderIfChanged(part(".latest"), latest, () =>
    latest.flatMap((deployment) => [
      createElement("span", `Last deployment: ${describeOrigin(deployment)}`, "dim"),
      createOutcome(deployment),
    ]),
  );
  renderIfChanged(part(".active"), active, () => active.map(createActive));
  part(".history").hidden = !ended.length;
  setText(part("summary"), `Deployment history (${ended.length})`);
  renderIfChanged(part(".history ol"), [ended, readOnly], () =>
    ended.map((deployment, index) => createHistoryItem(deployment, index > 0 && !readOnly)),
  );
}

function createActive(deployment) {
  const heading = createElement(
    "p",
    "",
    "",
    createOutcome(deployment),
    createElement("b", describeCommand(deployment)),
    createElement("span", `started ${describeOrigin(deployment)}`, "dim"),
    createElement("span", deployment.commit && `commit ${deployment.commit}`, "dim"),
  );
  const lines = deployment.progress.map(({ service, summary, reasons, done, desired }) => {
    const bar = createElement("span", "", "bar busy", createElement("i", "", "current"));
    setWidth(bar.firstChild, desired ? done / desired : 0);
    const text = createElement("span", [summary, ...reasons].join("; "), "dim");
    return createElement("li", "", "", createElement("span", service), bar, text);
  });
  return createElement(
    "div",
    "",
    "deployment",
    heading,
    createElement("p", deployment.cause, "bad"),
    createElement("ul", "", "", ...lines),
  );
}

function createHistoryItem(deployment, canRollBack) {
  const { restored, revision, started, finished, state } = deployment;
  const isRestored = restored && (state === "succeeded" || state === "rolled back");
  const isTarget = revision && state === "succeeded" && deployment.action === "stack deploy";
  const buttons = canRollBack && isTarget ? [createRollbackButton(deployment.name, revision)] : [];
  const facts = [
    describeOrigin(deployment),
    `took ${formatUptime(finished - started)}`,
    isRestored ? `restored revision ${restored}` : revision && `revision ${revision}`,
    deployment.commit && `commit ${deployment.commit}`,
  ];
  return createElement(
    "li",
    "",
    "",
    createOutcome(deployment),
    createElement("span", describeCommand(deployment)),
    createElement("span", facts.filter(Boolean).join(" · "), "dim", ...buttons),
    createElement("p", deployment.cause, state === "cancelled" ? "dim" : "bad"),
    createElement("pre", deployment.output.join("\n")),
  );
}

function drawDomains(table, domains, cluster) {
  const now = Date.now() / 1000;
  const rows = domains.map((domain) => ({
    ...domain,
    target: domain.redirect
      ? `redirect to ${domain.redirect}`
      : cluster.service.get(domain.service).name,
    hasExpired: domain.expires > 0 && domain.expires < now,
  }));
  table.hidden = !rows.length;
  renderIfChanged(table, rows, () => [
    createElement("thead", "", "", createHeadings(["Domain", "Target", "Issuer", "Certificate"])),
    createElement("tbody", "", "", ...rows.map(createDomainRow)),
  ]);
}

function createDomainRow({ name, target, issuer, expires, hasExpired, errors, retry }) {
  const certificate = expires
    ? `${hasExpired ? "expired" : "expires"} ${formatDate(expires)}`
    : "no certificate";
  const tone = hasExpired ? "bad" : expires ? "good" : errors.length ? "bad" : "busy";
  const attempt = retry ? [`next attempt: ${formatTime(retry)}`] : [];
  const cells = [createElement("td", target), createElement("td", issuer)];
  [cells[0].dataset.title, cells[1].dataset.title] = ["Target", "Issuer"];
  return createElement(
    "tr",
    "",
    "",
    createElement("th", name),
    ...cells,
    createElement("td", "", "", createElement("span", certificate, `status ${tone}`)),
    createElement("td", [...errors, ...attempt].join("; "), "note bad"),
  );
}
