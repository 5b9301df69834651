"""Run the command that a message recommends.

    error = node.ctl("service", "restart", "web").stderr
    follow(node, error, "swarmd start")    # runs `swarmd start web`

tests/unit/test_advice.py requires such a call for each command that a message can recommend.
"""

import re
import shlex

import click

from swarmd.cli.main import main as swarmd
from swarmd.ctl.main import main as swarmctl

_COMMAND = re.compile(
    r"""`(swarm(?:d|ctl) [^`]+)`|\b(swarm(?:d|ctl) [^`\n]+?)(?=  |[,;.] |"?$)""", re.MULTILINE
)


def find_commands(message: str) -> list[str]:
    """Return the commands in a message. Outside backquotes, other text can also match."""
    return [quoted or plain for quoted, plain in _COMMAND.findall(message)]


def resolve(line: str) -> tuple[click.Command, list[str], list[str]]:
    """Return the command, the words that name it, and its arguments."""
    program, *words = line.split()
    command, path = {"swarmd": swarmd, "swarmctl": swarmctl}[program], [program]
    while isinstance(command, click.Group) and words:
        child = command.get_command(click.Context(command), words[0])
        if child is None:
            break
        command = child
        path.append(words.pop(0))
    return command, path, words


def signature(line: str) -> str:
    """Return a command line without its values."""
    _, path, words = resolve(line)
    return " ".join([*path, *(word for word in words if re.fullmatch("--?[a-z][a-z-]*", word))])


def follow(node, message, expected, *extra, stdin="", status=0, **placeholders):
    """Run the message's first command with the expected signature, and return its output.

    `extra` has the arguments that the message leaves to the reader.
    """
    lines = [line for line in find_commands(message) if signature(line) == expected]
    assert lines, f"{expected!r} is not recommended in: {message}"
    program, *args = [placeholders.get(word, word) for word in shlex.split(lines[0])]
    args = [*map(str, args), *map(str, extra)]
    result = (node.swarmd if program == "swarmd" else node.ctl_process)(*args, stdin=stdin)
    output = result.stdout + result.stderr
    assert result.returncode == status, f"{lines[0]}: {output}"
    return output
