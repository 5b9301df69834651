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
    return [["start", `Start ${target.name}?`, () => `swarmctl service start ${target.name}`]];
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
      () => `swarmctl service restart ${target.name}`,
    ],
    [
      "roll back",
      `Roll back ${target.name} to its previous version?`,
      () => `swarmctl service rollback ${target.name}`,
    ],
    target.stops && [
      "stop",
      `Stop all tasks of ${target.name}? You can start the service again later.`,
      () => `swarmctl service stop ${target.name}`,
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

function confirmAction(action, question, command, target) {
  const [count, confirm] = [$("count"), $("confirm")];
  const updateCommand = () => {
    $("command").textContent = command(count.value);
  };
  $("question").textContent = question;
  $("count-field").hidden = action !== "scale";
  $("action-error").textContent = "";
  count.value = target.wanted ?? 0;
  count.oninput = updateCommand;
  updateCommand();
  confirm.textContent = capitalize(action);
  confirm.disabled = false;
  $("action-form").onsubmit = async (event) => {
    if (event.submitter !== confirm) return;
    event.preventDefault();
    confirm.disabled = true;
    const error = await send(action, { id: target.id, count: count.valueAsNumber });
    confirm.disabled = false;
    $("action-error").textContent = error;
    if (!error) $("action-dialog").close();
  };
  $("action-dialog").showModal();
}

async function send(action, body) {
  try {
    const response = await request(`/${action.replace(" ", "-")}`, {
      method: "POST",
      headers: { "Content-Type": "application/json" },
      body: JSON.stringify(body),
    });
    if (response.ok) return "";
    const text = await response.text();
    return response.headers.get("Content-Type")?.includes("json") ? JSON.parse(text).message : text;
  } catch {
    return "No response from the node. The change may not have been applied.";
  }
}
