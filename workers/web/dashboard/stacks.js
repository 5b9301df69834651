// The card of each stack: its services, domains and deployments.

import { drawDeployments } from "./history.js";
import { COLUMNS, bySeverity, hasProblem } from "./services.js";
import {
  $,
  collator,
  createElement,
  formatDate,
  formatTime,
  groupBy,
  pluralize,
  renderIfChanged,
  setText,
  syncChildren,
} from "./helpers.js";

const cards = new Map(); // by stack name; "" has the services without a stack

// Draw the services that match the search. `rows` has the row of each service by ID.
export function drawStacks(cluster, services, rows, isSearching) {
  const stacks = groupBy(services.sort(bySeverity), (service) => [service.stack]);
  const allServices = groupBy(cluster.service.values(), (service) => [service.stack]);
  const deployments = groupBy(cluster.deployment.values(), (deployment) => deployment.stacks);
  const domains = groupBy(
    [...cluster.domain.values()].sort((a, b) => collator.compare(a.name, b.name)),
    (domain) => [cluster.service.get(domain.service)?.stack],
  );
  for (const name of deployments.keys())
    if (!isSearching && !stacks.has(name)) stacks.set(name, []);
  for (const name of cards.keys()) if (!stacks.has(name)) cards.delete(name);
  const noun = cluster.isOneServer ? "program" : "service";
  for (const [name, members] of stacks) {
    if (!cards.has(name)) cards.set(name, $("stack-template").content.firstChild.cloneNode(true));
    const part = (selector) => cards.get(name).querySelector(selector);
    setText(part("h3"), name || "No stack");
    setText(part(".count"), pluralize(allServices.get(name)?.length ?? 0, noun));
    renderIfChanged(part(".services thead"), noun, () => [
      createHeadings([cluster.isOneServer ? "Program" : "Service", ...COLUMNS]),
    ]);
    syncChildren(
      part(".services tbody"),
      members.map((service) => rows.get(service.id)),
    );
    const history = cluster.history.get(name) ?? [];
    drawDeployments(part, name, deployments.get(name) ?? [], history, cluster.readOnly);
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
