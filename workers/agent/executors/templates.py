"""Expand templates such as {{.Service.Name}} in a task's container spec."""

from swarmd import api
from swarmd.api import images
from swarmd.rules.templates import TemplateError, context, expand_container
from workers.agent.executors.errors import RejectedError


def expand_spec(task: api.Task, node: api.Node, port: int = 0) -> api.ContainerSpec:
    """Return the expanded container spec. Raise RejectedError if a field has an invalid template.

    For host processes, the command, args and dir are also expanded, and `port` is the port that the
    node allocated.
    """
    spec = task.spec.container
    try:
        return expand_container(
            spec, context(task, node, port), is_host_process=images.is_host(spec.image)
        )
    except TemplateError as error:
        raise RejectedError(str(error)) from error
