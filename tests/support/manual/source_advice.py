"""Find the commands that the messages in the source recommend."""

import ast
import functools
import re

from tests.support.manual.advice import find_commands, resolve
from tests.support.paths import ROOT

VALUE = "VALUE"
"""Replaces each expression in an f-string."""
HELP_ARGUMENTS = {"help", "short_help", "epilog", "examples"}
REPORTS = {
    "swarmctl cluster inspect": "Orchestration",
    "swarmctl domain ls": "DOMAIN",
    "swarmctl node inspect": "Availability",
    "swarmctl node ls": "Ready",
    "swarmctl node ps": "web.1",
    "swarmctl service ps": "web.1",
    "swarmctl status": "web",
    "swarmctl upload ls": "NAME",
    "swarmd doctor": "clock",
    "swarmd logs": "node is ready",
}
"""Commands that only show information, with a text from their output on a node that runs `web`."""


def strings(node):
    """Yield the string literals below a node, except for docstrings and help texts."""
    if isinstance(node, ast.JoinedStr):
        yield "".join(p.value if isinstance(p, ast.Constant) else VALUE for p in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    elif isinstance(node, ast.keyword) and node.arg in HELP_ARGUMENTS:
        return
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            yield from strings(child)


@functools.cache
def messages():
    paths = [path for name in ("swarmd", "workers") for path in (ROOT / name).rglob("*.py")]
    sources = [path.read_text() for path in paths if "_pb2" not in path.name]
    trees = [ast.parse(source) for source in sources if re.search("swarm(d|ctl) ", source)]
    return [text for tree in trees for text in strings(tree)]


def recommendations():
    """Yield each command line. Sentences such as "swarmd is stopped" name no command."""
    for message in messages():
        for line in find_commands(message):
            if f"`{line}`" in message or len(resolve(line)[1]) > 1:
                yield line
