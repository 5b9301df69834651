"""The settings of a sample program."""

from workers.agent.executors.supervisor.messages import (
    Limits,
    ProgramSettings,
)

SETTINGS = ProgramSettings(
    id="t1",
    group="web",
    name="1.t1",
    file="/bin/echo",
    argv=["echo", "a b", "\u00e9\n\x01"],
    environment={"A": "b=c"},
    directory="/",
    uid=0,
    gid=0,
    groups=[0, 8],
    stdout="/tasks/t1/stdout.log",
    stderr="",
    started_mark="/tasks/t1/started",
    log_bytes=1,
    log_backups=0,
    stop_signal=15,
    grace_seconds=0.5,
    limits=Limits(pids=3),
)
