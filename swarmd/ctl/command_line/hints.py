"""Hints for unknown commands and flags: the equivalents of PM2's and systemctl's, and guesses."""

from collections.abc import Iterable
from typing import Final

_EQUIVALENTS: Final = {
    "ls list ps list-units list-timers": "Use `{program} status` instead.",
    "describe desc show info is-active is-failed": "Use `{program} status NAME` instead.",
    "jlist prettylist": "Use `{program} status --json` instead.",
    "monit top": "Use `{program} status --watch` or `swarmctl stats` instead.",
    "delete del down remove": "Use `{program} rm` instead.",
    "history": "Use `{program} explain` instead.",
    "tail": "Use `{program} logs` instead.",
    "up daemon-reload": "Use `{program} deploy` instead.",
    "reload try-restart reload-or-restart": "Use `{program} restart NAME` instead.",
    "scale": "Use `swarmctl service scale NAME=REPLICAS` instead.",
    "cat env inspect": "Use `swarmctl service inspect NAME` instead.",
    "kill": "Use `{program} stop NAME` instead, or `swarmctl service signal` for a signal.",
    "sendSignal": "Use `swarmctl service signal SIGNAL NAME` instead.",
    "enable reset-failed": "Use `{program} start NAME`, which lasts through a reboot.",
    "disable mask": "Use `{program} stop NAME`, which lasts through a reboot.",
    "save dump resurrect": "It is not needed: every change is saved, and lasts through a reboot.",
    "startup": "Use `swarmd doctor`, which shows how to start swarmd at boot.",
    "flush reloadLogs": "It is not needed: swarmd rotates the logs itself.",
    "start:--max-memory-restart": "Use --restart-memory instead.",
    "start:-i start:--instances": "Use --replicas instead.",
    "start:--cron start:--cron-restart": "For a job, use --schedule. It does not restart a server.",
    "start:--cwd": "Use --workdir instead.",
    "start:--kill-timeout": "Use --stop-grace-period instead.",
    "start:--max-restarts": "Use --restart-max-attempts instead.",
    "start:--no-autorestart": "Use --restart-condition none instead.",
    "start:--interpreter start:--node-args": "Put the whole command after --.",
    "start:--watch": "swarmd does not watch files: restart the program after a change.",
    "start:--time start:--log-date-format": "It is not needed: use --timestamps with `logs`.",
    "restart:--update-env restart:--env-file": "Repeat `start NAME --env-file FILE -- COMMAND`.",
    "logs:--err logs:--out": "Use --stream stderr or --stream stdout instead.",
    "logs:--nostream logs:--no-pager status:--no-pager": "It is not needed.",
    "deploy:-f deploy:--file": "Name the files without a flag.",
    "deploy:--remove-orphans": "Use --prune instead.",
    "deploy:--force-recreate": "Use `restart NAME` after the deployment.",
    "exec:-T": "Use -i instead, which allocates no terminal.",
    "logs:-u logs:--unit": "Name the program without a flag.",
}
"""The hint for each command, and for each flag as COMMAND:FLAG."""
_DESTRUCTIVE: Final = frozenset(
    {"demote", "leave", "prune", "remove", "restore", "retire", "rm", "rollback", "rotate"}
    | {"--empty", "--empty-data", "--force", "--force-new-cluster", "--forget-options", "--prune"}
)


def find_equivalent(typed: str, program: str = "") -> str:
    """Return the hint for another tool's command, or for its COMMAND:FLAG, or ""."""
    hints = (hint for names, hint in _EQUIVALENTS.items() if typed in names.split())
    return next(hints, "").format(program=program)


def guess(typed: str, candidates: Iterable[str]) -> list[str]:
    """Return a list with the most similar candidate, unless there is none or it is destructive."""
    import difflib  # noqa: PLC0415 - deferred for startup time

    names = list(candidates)
    longer = [name for name in names if name.startswith(typed) and not name.startswith("-")]
    matches = longer[:1] or difflib.get_close_matches(typed, names, n=1)
    return [name for name in matches if name not in _DESTRUCTIVE]
