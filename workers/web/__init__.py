"""The web process, which serves the Docker Engine API and the dashboard.

The parent process owns the listening sockets and starts this process on the first connection. It
exits again after a period without clients, so it uses no resources while idle, and a crash affects
nothing else. It has no persistent state: like swarmctl, it calls the local manager through the
control socket.
"""
