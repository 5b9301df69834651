"""What an agent observes of a task, without a change of its state. Not part of the Python API."""

from swarmd import api


def merge(status: api.TaskStatus, observed: api.TaskStatus) -> None:
    """Add the observations of one status to another. They outlast a run of the task."""
    status.listen_seconds = max(status.listen_seconds, observed.listen_seconds)
    status.served_ports[:] = sorted({*status.served_ports, *observed.served_ports})
    if observed.HasField("build"):
        status.build.CopyFrom(observed.build)


def inherit(task: api.Task, previous: api.Task) -> None:
    """Record in a new task what is expected of its published ports.

    The ports of the last release are expected until a task of this one has served them.
    """
    if not task.endpoint.spec.ports:
        return
    if seconds := max(previous.past.listen_seconds, previous.status.listen_seconds):
        task.past.listen_seconds = seconds
    expected, served = set(previous.past.served_ports), set(previous.status.served_ports)
    is_same = task.spec == previous.spec and task.endpoint.spec == previous.endpoint.spec
    if ports := expected - served if is_same else expected | served:
        task.past.served_ports[:] = sorted(ports)
