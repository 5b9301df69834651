"""Name the user and the directory of a host process, also if its spec leaves them out."""

from swarmd import api
from swarmd.rules.settings import options


def describe(spec: api.ServiceSpec, node_user: str) -> tuple[str, str]:
    """Return the user and the directory. `node_user` is the user who runs swarmd."""
    container = spec.task.container
    default = "its release" if options.of_service(spec).artifact else "/"
    user = "root" if container.user == "0" else container.user
    return user or node_user, container.dir or default
