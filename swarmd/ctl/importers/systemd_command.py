"""Combine a unit's Exec*= lines and conditions into one command.

A single command without variables runs directly. Anything else becomes a shell script that
follows systemd.service(5). It finds its own tools with `command -p`, since units often set PATH.
"""

import itertools
import re
import shlex
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from swarmd.ctl.importers import systemd_syntax
from swarmd.ctl.importers.directives import Directive, UnsupportedValueError
from swarmd.ctl.importers.placeholders import render_templates
from swarmd.ctl.importers.sources import ConversionError
from swarmd.ctl.importers.systemd_file import Unit

_WORD_VARIABLE: Final = re.compile(r"\$(?![{$]).*", re.DOTALL)
_SUBSTITUTION: Final = re.compile(r"(\$\{[^}:]*\}|\$\$)")
VARIABLE_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_BRACED: Final = {"$MAINPID": "${MAINPID}"}
_PATH_TESTS: Final = {
    "PathExists": "test -e {}",
    "PathIsDirectory": "test -d {}",
    "PathIsSymbolicLink": "test -L {}",
    "PathIsMountPoint": "command -p mountpoint -q {}",
    "DirectoryNotEmpty": 'test -n "$(command -p ls -A {}/ 2>/dev/null)"',
    "FileNotEmpty": "test -f {0} -a -s {0}",
    "FileIsExecutable": "test -f {0} -a -x {0}",
}
# systemd honours quotes inside the value of $NAME, and a shell does not. This function prints the
# words with every character quoted, so that `eval` cannot interpret any of them.
_SPLIT_FUNCTION: Final = r"""split() { # Split a value into quoted arguments by systemd's rules.
  V=$1 LC_ALL=C command -p awk 'BEGIN { v = ENVIRON["V"]
    while ((c = substr(v, ++i, 1)) != "") {
      if (c == "\\") c = substr(v, ++i, 1)
      else if (q ? c == q : c == "\"" || c == "\47") { q = q ? "" : c; c = "" }
      else if (!q && c ~ /[ \t\r\n]/) { printf " "; continue }
      printf(c == "\47" ? "\\%s" : "\47%s\47", c) } }'
}"""


@dataclass(frozen=True, slots=True)
class Command:
    """One command of an Exec*= line. `prefix` holds its special characters, such as `-`."""

    prefix: str
    arguments: list[str]

    @property
    def ignores_failure(self) -> bool:
        return "-" in self.prefix

    @property
    def splits_variables(self) -> bool:
        return ":" not in self.prefix and any(map(_WORD_VARIABLE.match, self.arguments[1:]))

    @property
    def is_literal(self) -> bool:
        return self.shell() == shlex.join(self.arguments)

    def shell(self, launcher: str = "") -> str:
        """Return the command as a line of a shell script."""
        program, *arguments = self.arguments
        head = launcher + shlex.quote(program)
        if ":" in self.prefix:
            return " ".join([head, *map(shlex.quote, arguments)])
        if not self.splits_variables:
            return " ".join([head, *map(_shell_word, arguments)])
        words = (
            f'"$(split {_reference(argument[1:])})"'
            if _WORD_VARIABLE.match(argument)
            else shlex.quote(_shell_word(argument))
            for argument in arguments
        )
        return " ".join(["eval", shlex.quote(head), *words])


def _reference(name: str) -> str:
    return f'"${name}"' if VARIABLE_NAME.fullmatch(name) else "''"


def _shell_word(argument: str) -> str:
    """Quote an argument, expanding only `${NAME}` and `$$`."""
    quoted = ""
    for part in filter(None, _SUBSTITUTION.split(argument)):
        if part == "$$":
            quoted += "'$'"
        else:
            quoted += _reference(part[2:-1]) if _SUBSTITUTION.fullmatch(part) else shlex.quote(part)
    return quoted or "''"


def parse_commands(unit: Unit, text: str, *, templated: bool = True) -> Iterator[Command]:
    """Parse the value of an Exec*= line, in which a lone `;` separates commands."""
    for is_separator, group in itertools.groupby(systemd_syntax.raw_words(text), ";".__eq__):
        if is_separator:
            continue
        first, *arguments = (";" if raw == "\\;" else systemd_syntax.unquote(raw) for raw in group)
        program = first.lstrip("-@:+!")
        prefix = first.removesuffix(program)
        if not program or program.startswith("|"):
            raise ValueError(f"{first!r} is not a program")
        arguments = [program, *(arguments[1:] if "@" in prefix else arguments)]
        yield Command(
            prefix, [unit.expand(argument, templated=templated) for argument in arguments]
        )


def convert(
    unit: Unit,
    *,
    is_oneshot: bool,
    is_root: bool,
    is_hidden: Callable[[str], bool],
    success_codes: Sequence[int],
    setup: Sequence[str],
    repeat_after: float | None,
) -> list[str]:
    """Return the task's command, which runs the shell lines in `setup` first.

    If `repeat_after` is set, the program runs again that many seconds after each successful exit.
    """
    checks, before, main = (
        _take_commands(unit, key) for key in ("ExecCondition", "ExecStartPre", "ExecStart")
    )
    after = _take_commands(unit, "ExecStartPost") if is_oneshot else []
    if not main:
        raise ConversionError("has no ExecStart=, so there is nothing to run", unit.location)
    if len(main) > 1 and not is_oneshot:
        raise unit.service.peek("ExecStart")[-1].error("several commands require Type=oneshot")
    # SuccessExitStatus= applies to the whole task, but must not hide a failed auxiliary command.
    failure = next(code for code in itertools.count(1) if code not in success_codes)
    on_error = f" || exit {failure}" if success_codes else ""
    accepted = "|".join(map(str, success_codes))
    on_main_error = accepted and f" || case $? in {accepted}) ;; *) exit {failure};; esac"
    lines = [
        *_conditions(unit, "Condition", 0, is_hidden, is_root=is_root),
        *_conditions(unit, "Assert", failure, is_hidden, is_root=is_root),
        *setup,
        *_steps(checks, f" || exit $(($? == 255 ? {failure} : 0))"),
        *_steps(before, on_error),
        *_steps(main, on_main_error),
        *_steps(after, on_error),
    ]
    if repeat_after is not None:
        lines = ["while :; do", *lines, f"command -p sleep {repeat_after:g}", "done"]
    elif not after and not main[-1].ignores_failure:
        if len(lines) == 1 and main[-1].is_literal:
            return [render_templates(argument) for argument in main[-1].arguments]
        lines[-1] = main[-1].shell("exec ")
    if any(command.splits_variables for command in (*checks, *before, *main, *after)):
        lines.insert(0, _SPLIT_FUNCTION)
    return ["/bin/sh", "-ec", render_templates("\n".join(lines))]


def control_script(unit: Unit, key: str, setup: Sequence[str]) -> str | None:
    """Return the shell script for a directive such as ExecStop=, if the unit has it."""
    commands = [
        # A number needs no splitting.
        Command(command.prefix, [_BRACED.get(word, word) for word in command.arguments])
        if command.splits_variables
        else command
        for command in _take_commands(unit, key, templated=False)
    ]
    if not commands:
        return None
    lines = [*setup, *_steps(commands[:-1], " || exit"), *_steps(commands[-1:], "")]
    if any(command.splits_variables for command in commands):
        lines.insert(0, _SPLIT_FUNCTION)
    return "\n".join(lines)


def _steps(commands: Sequence[Command], on_error: str) -> list[str]:
    return [
        command.shell() + (" || :" if command.ignores_failure else on_error) for command in commands
    ]


def _take_commands(unit: Unit, key: str, *, templated: bool = True) -> list[Command]:
    commands = []
    for directive in unit.service.take_list(key):
        with unit.service.converting(directive):
            for command in parse_commands(unit, directive.value, templated=templated):
                commands.append(command)
                if "+" in command.prefix or command.prefix.count("!") == 1:
                    text = "runs with the service's user and protections, despite its + or ! prefix"
                    unit.service.warn(directive, text)
                if "@" in command.prefix:
                    unit.service.warn(directive, "runs without the custom argv[0] of its @ prefix")
    return commands


def _conditions(
    unit: Unit, kind: str, exit_code: int, is_hidden: Callable[[str], bool], *, is_root: bool
) -> Iterator[str]:
    """Yield shell lines that exit unless all tests, and one of those marked `|`, succeed."""
    section = unit.sections["Unit"]
    required: list[tuple[str, str]] = []
    alternatives: list[str] = []
    for directive in section.take_list(f"{kind}*"):
        with section.converting(directive):
            path, test = _path_test(unit, directive, kind)
            if is_hidden(path):
                raise UnsupportedValueError("the unit's protections hide this path from the check")
            if directive.value.startswith("|"):
                alternatives.append(test)
            else:
                required.append((directive.key, test))
            if not is_root:
                section.warn(directive, "is checked as the service's user instead of root")
    if alternatives:
        required.append((kind, " || ".join(alternatives)))
    for name, test in required:
        yield f"{test} || {{ echo 'not started: {name} is not met' >&2; exit {exit_code}; }}"


def _path_test(unit: Unit, directive: Directive, kind: str) -> tuple[str, str]:
    """Return the path of a condition, and the shell command that tests it."""
    test = _PATH_TESTS.get(directive.key.removeprefix(kind))
    if test is None:
        raise UnsupportedValueError("the service starts without this check")
    value = directive.value.removeprefix("|").lstrip()
    path = unit.expand(value.removeprefix("!").lstrip(), templated=True)
    if not path.startswith("/"):
        raise ValueError(f"{value!r} is not an absolute path")
    return path, ("! " if value.startswith("!") else "") + test.format(shlex.quote(path))
