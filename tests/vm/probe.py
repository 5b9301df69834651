"""Locate probe.sh in the guest, and parse its output."""

PROBE = "/srv/current/tests/vm/probe.sh"


def answers(output):
    return dict(line.rsplit(maxsplit=1) for line in output.splitlines())
