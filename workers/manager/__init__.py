"""The manager subprocess, which decides which tasks run on which nodes.

The desired state flows from the control API to the agents, and task status flows back:

    control API ─▶ store ─▶ orchestrators ─▶ allocator ─▶ scheduler ─▶ dispatcher ─▶ agent
                     ▲                                                                 │
                     └───────────── task status ◀── dispatcher (batched) ◀─────────────┘

Components coordinate by watching and updating the store. The few direct calls between them are
handlers that `wiring.servicers` passes in. Every manager serves the API, but only the holder of the
leader lease runs the components listed in `wiring.components.leader_components`.
"""
