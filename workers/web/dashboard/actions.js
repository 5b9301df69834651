// Action buttons. Each opens a confirmation dialog that shows the equivalent swarmctl command.

import { $, createElement } from "./helpers.js";
import { request } from "./session.js";

function availableActions(kind, target) {
  if (kind === "node") {
    return [
      target.availability === "active"
        ? [
            "drain",
            `Drain ${target.name} and move its tasks to other nodes?`,
            () => `swarmctl node drain ${target.name}`,
          ]
        : [
            "activate",
            `Allow tasks to be scheduled on ${target.name} again?`,
            () => `swarmctl node activate ${target.name}`,
          ],
    ];
  }
  if (target.state === "stopped") {
    return [["start", `Start ${target.name}?`, () => `swarmd start ${target.name}`]];
  }
  return [
    target.scales && [
      "scale",
      `How many replicas should ${target.name} have?`,
      (count) => `swarmctl service scale ${target.name}=${count}`,
    ],
    [
      "restart",
      `Start a rolling restart of ${target.name}?`,
      () => `swarmd restart ${target.name}`,
    ],
    ["roll back", `Roll back ${target.name}?`, () => `swarmd rollback ${target.name}`],
    target.stops && [
      "stop",
      `Stop all tasks of ${target.name}? You can start the service again later.`,
      () => `swarmd stop ${target.name}`,
    ],
  ].filter(Boolean);
}

const capitalize = (action) => action[0].toUpperCase() + action.slice(1);

// Keep the existing buttons if possible, because one of them may have the focus.
export function drawActions(container, kind, target) {
  const actions = availableActions(kind, target);
  const key = `${kind}/${target.id}/${actions.map(([action]) => action).join()}`;
  if (container.renderedKey === key) return;
  container.renderedKey = key;
  container.replaceChildren(
    ...actions.map(([action, question, command]) => {
      const element = createElement("button", capitalize(action));
      element.onclick = () => confirmAction(action, question, command, target);
      return element;
    }),
  );
}

export function createRollbackButton(name, revision) {
  const element = createElement("button", "Roll back to this");
  const command = () => `swarmd rollback --to ${revision} ${name}`;
  element.onclick = () =>
    confirmAction("roll back stack", `Roll back ${name}?`, command, { id: name, name, revision });
  return element;
}

async function confirmAction(action, question, command, target) {
  const path = `/${action.replaceAll(" ", "-")}`;
  const { id, revision } = target;
  const preview = action.startsWith("roll back")
    ? await send(`${path}/${encodeURIComponent(id)}?revision=${revision}`)
    : {};
  const [count, confirm] = [$("count"), $("confirm")];
  const updateCommand = () => {
    $("command").textContent = command(count.value);
  };
  $("question").textContent = preview.target
    ? `Roll back ${target.name} to ${preview.target}?`
    : question;
  $("changes").textContent = preview.changes?.join("\n") ?? "";
  $("count-field").hidden = action !== "scale";
  $("action-error").textContent = preview.error ?? "";
  count.value = target.wanted ?? 0;
  count.oninput = updateCommand;
  updateCommand();
  confirm.textContent = capitalize(action);
  confirm.disabled = Boolean(preview.error);
  $("action-form").onsubmit = async (event) => {
    if (event.submitter !== confirm) return;
    event.preventDefault();
    confirm.disabled = true;
    const { error = "" } = await send(path, {
      method: "POST",
      headers: { "Content-Type": "application/json" },
      body: JSON.stringify({ id, revision, count: count.valueAsNumber, target: preview.target }),
    });
    confirm.disabled = false;
    $("action-error").textContent = error;
    if (!error) $("action-dialog").close();
  };
  $("action-dialog").showModal();
}

async function send(path, options) {
  try {
    const response = await request(path, options);
    const text = await response.text();
    if (response.ok) return JSON.parse(text);
    const isJson = response.headers.get("Content-Type")?.includes("json");
    return { error: isJson ? JSON.parse(text).message : text };
  } catch {
    return { error: "No response from the node. The change may not have been applied." };
  }
}
