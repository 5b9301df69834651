// The deployments of a stack: the running ones, and the history.

import { createButton } from "./actions.js";
import {
  createElement,
  formatTime,
  formatUptime,
  renderIfChanged,
  setText,
  setWidth,
} from "./helpers.js";

const OUTCOME_TONES = {
  succeeded: "good",
  running: "busy",
  "rolling back": "busy",
  cancelled: "quiet",
};

const createOutcome = (outcome, tone = OUTCOME_TONES[outcome] ?? "bad") =>
  createElement("span", outcome, outcome && `status ${tone}`);

const describeOrigin = (at, author) =>
  [formatTime(at), author && `by ${author}`].filter(Boolean).join(" ");

const describeTitle = ({ number, action }) => (number ? `Revision ${number}: ${action}` : action);

// `part` returns an element of the stack's card. `rows` is the history, newest first.
export function drawDeployments(part, name, active, rows, readOnly) {
  const latest = active.length ? [] : rows.slice(0, 1);
  renderIfChanged(part(".latest"), latest, () =>
    latest.flatMap((row) => [
      createElement("span", `${describeTitle(row)}, ${describeOrigin(row.at, row.author)}`, "dim"),
      createOutcome(row.result),
    ]),
  );
  renderIfChanged(part(".active"), active, () => active.map(createActive));
  part(".history").rows = rows; // for the buttons, which outlive an update
  part(".history").hidden = !rows.length;
  setText(part("summary"), `History (${rows.length})`);
  const createRollback = (label, revision) => {
    const describeRevision = (number) => describeTarget(part(".history").rows, number);
    const target = { id: name, name, revision, isStack: true, describeRevision };
    return createButton(label, "roll back", () => target, () => part("summary"));
  };
  const mayRollBack = !readOnly && rows.some((row) => row.number && !row.current);
  renderIfChanged(part(".history .actions"), mayRollBack, () =>
    mayRollBack ? [createRollback("Roll back", 0)] : [],
  );
  renderIfChanged(part(".history ol"), [rows, readOnly], () =>
    rows.map((row) => createHistoryItem(row, !readOnly && row.restorable && createRollback)),
  );
}

function describeTarget(rows, number) {
  const { commit, undone } = rows.find((row) => row.number === number) ?? {};
  return [undone && `This revision was ${undone}.`, commit && `Commit ${commit}`].filter(Boolean);
}

function createActive(deployment) {
  const origin = describeOrigin(deployment.started, deployment.author);
  const heading = createElement(
    "p",
    "",
    "",
    createOutcome(deployment.state),
    createElement("b", deployment.command),
    createElement("span", `started ${origin}`, "dim"),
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

function createHistoryItem(row, createRollback) {
  const { deployment, undone } = row;
  const facts = [
    row.current && "current",
    undone,
    describeOrigin(row.at, row.author),
    deployment && `took ${formatUptime(deployment.finished - deployment.started)}`,
    row.commit && `commit ${row.commit}`,
    row.changes,
    row.problem && `cannot be restored: ${row.problem}`,
  ];
  const label = undone ? "Restore anyway" : "Roll back to this";
  const buttons = createRollback ? [createRollback(label, row.number)] : [];
  const isQuiet = undone && row.outcome === "succeeded";
  return createElement(
    "li",
    "",
    "",
    createElement("span", describeTitle(row)),
    createOutcome(row.outcome, isQuiet ? "quiet" : undefined),
    createElement("span", facts.filter(Boolean).join(" · "), "dim", ...buttons),
    createElement("p", deployment?.cause ?? "", deployment?.state === "cancelled" ? "dim" : "bad"),
    createElement("pre", deployment?.output.join("\n") ?? ""),
  );
}
