"""The daemon's commands: words in, words out.

main.py              the click group, and run: options to NodeConfig, then the node
options.py           every option of a node: flag, SWARMD_* variable, key of the TOML file
network_options.py   … those for the networks of a new cluster
web_options.py       … and for what the web worker serves
settings_file.py     the TOML file of --config: keys, types, words for what is wrong
completion.py        completion
service.py           start, stop, restart, reload
lifecycle.py         start and stop the node, its tasks and its supervisord
preflight.py         resolve and validate the options of the next start
systemd.py           find and control the systemd unit
unit.py              the commands that the unit runs
membership.py        join, leave
stepping_down.py     one of several managers becomes a worker, before it leaves
containers.py        ends the containers of a node that does not run
unlock.py            unlock
restore.py           restore: a backup's cluster goes on here
store.py             store check, dump and object
import_swarm.py      import: a swarm of SwarmKit's or Docker's
chaos.py             chaos: the simulation, as a program of its own
failures.py          how restore and import report a failure
join_settings.py     the options of join, until the node has joined
last_options.py      what a next start keeps of the options of the last one
logs.py              what they logged
supervisord.py       the supervisord that runs swarmd: its configuration file, its XML-RPC
supervisord_config.py  … and what a supervisord of the operator's own needs to run it
status.py            what runs, in what state: the facts, as JSON or for the page
status_page.py       … and that page
tasks_here.py        this node's tasks and services, as supervisord tells of them
node_report.py       what the parent last wrote of itself, and whether it lives
"""
