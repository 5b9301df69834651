"""The log broker, which relays task output from agents to subscribers.

    swarmctl ── SubscribeLogs ──▶ server ◀── ListenSubscriptions ── agents
       ▲                            │  ▲
       └───────── outbox ◀──────────┘  └──── PublishLogs ────────── agents

Delivery is best effort. The broker does not wait for nodes that are down, but lists them in an
error after the output of the other nodes.

Logs are not stored. A slow subscriber fills its outbox, which blocks its publishers. Agents use one
stream per subscription, so other subscriptions are not affected.
"""
