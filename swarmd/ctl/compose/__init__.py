"""Compose files, version 3: from YAML to the specs of a stack.

    errors.py       what is wrong, and where, as one sentence
    text.py         a file's bytes to text, however it was saved
    reading.py      YAML to values, each with its line, in bounds
    variables.py    ${NAME} from the environment
    shapes.py       what a value may look like, and its canonical form
    short_forms.py  ports, volumes, commands and hosts, written short
    format.py       every key of the format: the one table
    env_file.py     files of NAME=VALUE lines
    unread.py       the .env that is no such file, for whoever misses its variables
    merging.py      several files as one
    project.py      the files together: the way in
    services.py     a service's mapping to its spec
    service_options.py
                    the x-swarmd key and swarmd.* labels
    ignored.py      warnings about keys that have no effect where they are used
    carriers.py     what networks a cluster has for a stack, and which nodes are left out
    host_services.py
                    … and what no host process can be
    dependencies.py for whom services wait, and in which order they come
    mounts.py       … its volumes to mounts
    objects.py      networks, secrets and configs to their specs
    stack.py        all of it as one stack: the way out
    writing.py      the files together as one file again

Pure: the files' bytes, the environment and a way to read further files come in. Used by
swarmd.ctl.commands.stack.commands and stack_deploy; service_lists reads env files and hosts as these do. Imports
api, errors, ctl.values and ctl.service_mounts.
"""
