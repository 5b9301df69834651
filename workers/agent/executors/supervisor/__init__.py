"""Host processes, as programs of a supervisord.

    a task                      a program, in the process group named for its service: web:1.<id>
    image `host`                what brings a task here; every other image needs another engine
    command + args              argv; resolved against the task's own PATH and dir
    env, dir, user, groups      set in the child; nothing of supervisord's own leaks into it
    stop signal, grace period   to the process, then to those it leaves; then SIGKILL, to them all
    ulimits, OOM score, nice    set in the child, as are capabilities
    CPU, memory, pids limits    a cgroup of its own (v2, else v1)
    secrets, configs            files in memory, for the task's user alone (credentials)
    networks                    addresses on its host's bridges; names by a resolv.conf of its own
    ports                       those that it listens on itself; `swarmd.port=auto` chooses one
    health check                run for the agent by check_runner, as the task's process would be
    stdout, stderr              files in the task's directory, rotated; line_times stand beside

Two sides, which meet in messages.py over XML-RPC:

    inside supervisord   the plugin* modules, cgroup and leftovers; they must not import protobuf,
                         gRPC or asyncio
    inside the agent     executor, controller, program, lookup, account, command, rpc, link,
                         older_plugin, own_supervisord, health, checks, output, own_network,
                         own_ports, resolver
    between them         check_runner, a small program of the agent's that forks health checks

The plugin lives in supervisord's only thread, so nothing in it waits: starting, stopping and
counting the dead are spread over turns of its loop. It rings the agent's doorbell (one datagram)
when a program changed, and the agent then reads all that changed since it last looked: a datagram
that does not fit the agent's queue finds one there already, so no end of a task can be missed.
"""
