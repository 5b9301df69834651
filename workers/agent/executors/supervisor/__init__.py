"""The executor that runs tasks with the image `host` as supervisord programs.

Each task is a program in a group named after its service, such as `web:1.<id>`. It has its own
environment, user, cgroup and rotated log files, and inherits nothing from supervisord. Tasks share
the host's network stack and resolve service names through a private resolv.conf.

The code runs in two processes that exchange `messages` over XML-RPC. The agent resolves specs and
monitors health, and the `plugin` package manages the processes inside supervisord. Modules that the
plugin uses must not import protobuf, gRPC or asyncio.

The plugin runs in supervisord's only thread and must never block, so it spreads work over loop
iterations. When a program changes, it sends the agent a datagram, and the agent fetches all changes
since its last request. A datagram is dropped only if another is already queued, so no exit is
missed.
"""
