"""The executor that runs tasks as containers, using the Docker SDK.

Containers are named and labelled as in Docker Swarm. Secrets and configs are stored on a tmpfs and
bind-mounted read-only. Docker Engine enforces limits and runs health checks, and settings that it
would silently ignore are rejected. The executor sends stop signals and times grace periods itself,
so that stopping many containers does not tie up threads.

Engine events only signal that a container may have changed. Its state always comes from an
inspection, so a missed event delays an update but never loses a task. While the engine is
unreachable, the kernel shows whether a container's processes still run.
"""
