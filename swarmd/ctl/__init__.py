"""swarmctl: the cluster's client, a file for each noun.

    main.py             the click group; help, version, completion
    settings.py         what stands before a command
    aliases.py          rm for remove, svc for service; --flag=true; what was meant by a wrong word;
                        help by topic; commands that are imported when they are asked for
    connection.py       a command's way to the control socket, and errors as one line
    ignored_flags.py    warnings about flags that override each other
    complete.py         names for a shell's completion
    updating.py         change what the manager may write to meanwhile
    resolve.py          a name or an id prefix to one object, and lists
    values.py           what a flag's text means: lists, labels, sizes, durations

What is shown:

    output.py           tables, pages, JSON, ages, colour: one place
    table.py            rows for a terminal or a pipe; control characters written out (pure)
    formats.py          --format: table, json, proto, Go templates
    filtering.py        --filter (pure)
    rows.py             objects as Docker's lists show them (pure)
    ps.py               tasks as `docker service ps` shows them
    service_page.py     a service as `inspect` shows it (pure)
    explain.py, explain_page.py
                        why a task, a service or a node is as it is
    condition.py        what nodes use, managers' lags, the last backup, warnings
    held.py             services that a breaker holds, and service resume
    waiting.py          … that wait for others, which they depend on
    service_logs.py     what tasks print, for service logs and task logs
    log_order.py        … by the time at which it was written (pure)
    judge.py            is a service as it was asked to be, given up, or on its way? (pure)
    converge.py         wait until services are as they were asked for
    progress.py         how far they are, on a terminal and in a pipe
    advice.py           why one waits or failed, and what helps

The nouns:

    backup.py           the whole cluster into one sealed file
    ca.py               the root CA, and its change
    joining.py          the command by which a host joins (pure)
    context.py, ui.py   the ways for docker's own command, and for a browser
    node_check.py       do containers on all Docker Engines reach each other?
    node_words.py       what follows when a node is drained, promoted … (pure)
    cluster.py, node.py, task.py, secret.py, config.py, network.py, service.py
    volume.py, volume_spec.py
                        cluster volumes; flags into their spec, and how they are shown
    service_list.py, service_inspect.py
                        service ls, ps, remove; service inspect
    service_change.py   service create, update, scale, restart, rollback
    service_run.py, next_run.py
                        service run; when a service runs next (pure)
    service_flags.py    the flags of create and update, by topic
    service_spec.py     flags into a service's spec (pure)
    service_mode.py, service_ports.py, service_mounts.py
                        … its mode and counts, its ports, its mounts (pure)
    service_lists.py    … and lists that are added to and taken out of: --env-add, --env-rm (pure)
    versions.py         secrets and configs with other data than before
    references.py       … and secrets, configs, networks and logins
    pinning.py, registry.py
                        the image that a tag means now, as its registry says
    stack.py, stack_deploy.py
                        stacks out of compose files, which compose reads; conversion makes such
                        files from those of other process managers

Commands, flags and aliases are those of SwarmKit's program and of `docker service`, `docker node`,
`docker secret`, `docker config` and `docker volume`.
"""
