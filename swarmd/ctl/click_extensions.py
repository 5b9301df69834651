"""What Go's programs take and click does not: aliases of commands, `--flag=true`, and hints.

And what makes help quick to read, and quick to come: options by topic, commands by section, each
imported only when it is asked for.
"""

import importlib
import itertools
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

import click
from click.shell_completion import CompletionItem

from swarmd.ctl import ignored_flags
from swarmd.system.stdio import guard_stdio

_COMMANDS: Final = "Commands"
_ALIASES: Final = {"rm": "remove", "svc": "service", "list": "ls", "log": "logs"}
PROCESS_MANAGER_COMMANDS: Final = {
    "start": "swarmctl service scale NAME=1",
    "stop": "swarmctl service scale NAME=0",
    "delete": "swarmctl service rm",
}
"""Their words for what is done to a service."""
_RANGE: Final = re.compile(r"\s*\[[^\[]*\bx\b[<>=\d-]*\]$")  # said in words where it matters
_TRUE: Final = frozenset({"1", "t", "true"})
_FALSE: Final = frozenset({"0", "f", "false"})


class LazyCommand(NamedTuple):
    """A command that is imported when it is asked for, and what its group's help says of it."""

    module: str
    summary: str
    section: str = _COMMANDS
    attribute: str = ""  # the command's own name, if it has no other


def option_group(title: str, *options: Callable[..., Any]) -> tuple[Callable[..., Any], ...]:
    """These options, which help shows together under that title."""

    def titled(option: Callable[..., Any]) -> Callable[..., Any]:
        def add(command: Any) -> Any:
            command = option(command)
            command.__click_params__[-1].topic = title
            return command

        return add

    return tuple(map(titled, options))


def closest_match(word: str, known: Iterable[str]) -> list[str]:
    """The one of these that was meant, if any is near."""
    import difflib  # noqa: PLC0415  who types well does not need it

    return difflib.get_close_matches(word, list(known), n=1)


class SwarmCommand(click.Command):
    """A command whose switches may be given as `--detach=false`; examples end its help."""

    def __init__(self, *args: Any, examples: str = "", **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.examples = examples

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """click's own, after the switches' values are read."""
        try:
            return super().parse_args(ctx, list(self._expand_switches(ctx, args)))
        except click.NoSuchOption as error:
            known = [name for param in self.params for name in param.opts if name.startswith("--")]
            near = closest_match(error.option_name, known)
            raise click.NoSuchOption(error.option_name, possibilities=near, ctx=ctx) from None

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command, after warning about flags that override each other."""
        ignored_flags.warn_and_reset(ctx)
        return super().invoke(ctx)

    def _expand_switches(self, ctx: click.Context, args: list[str]) -> Iterator[str]:
        """Rewrite `--switch=VALUE`, except in the values of flags and in a task's command line."""
        with_value = {
            name
            for param in self.params
            if isinstance(param, click.Option) and not param.is_flag
            for name in param.opts
        }
        remaining = iter(args)
        for arg in remaining:
            if arg == "--" or not (arg.startswith("-") or ctx.allow_interspersed_args):
                yield from (arg, *remaining)
                return
            yield from self._read(arg)
            if _needs_value(arg, with_value):
                yield from itertools.islice(remaining, 1)

    def _read(self, arg: str) -> list[str]:
        name, separator, value = arg.partition("=")
        if not separator or not name.startswith("-"):
            return [arg]
        switch = next((p for p in self.params if name in p.opts), None)
        if not isinstance(switch, click.Option) or not switch.is_flag:
            return [arg]
        if value.lower() in _TRUE:
            return [name]
        if value.lower() in _FALSE:
            return switch.secondary_opts[:1]
        raise click.BadParameter(f"{value!r} is neither true nor false", param_hint=name)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """The commands by topic, without their aliases."""
        topics: dict[str, list[tuple[str, str]]] = {}
        for param in self.get_params(ctx):
            record = param.get_help_record(ctx)
            if record is not None and isinstance(param, click.Option):
                title = getattr(param, "topic", "Options")
                topics.setdefault(title, []).append((_usual_names(param), _about(param, record[1])))
        for title, records in sorted(topics.items(), key=lambda both: both[0] == "Options"):
            with formatter.section(title):
                formatter.write_dl(records, col_max=30)

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """The examples, as they are."""
        super().format_epilog(ctx, formatter)
        if self.examples:
            with formatter.section("Examples"):
                for line in self.examples.strip().splitlines():
                    formatter.write(f"  {line.strip()}\n")


def _needs_value(arg: str, with_value: set[str]) -> bool:
    """Return whether the next argument is this flag's value, also in a group such as `-dp`."""
    if not re.fullmatch("-[A-Za-z]+", arg):
        return arg in with_value
    *first, last = (f"-{letter}" for letter in arg[1:])
    return last in with_value and with_value.isdisjoint(first)


def _usual_names(option: click.Option) -> str:
    """The short name and the first long one."""
    short = [name for name in option.opts if not name.startswith("--")][:1]
    long = [name for name in option.opts if name.startswith("--")][:1]
    return ", ".join(short + long)


def _about(option: click.Option, text: str) -> str:
    """What help says of it: first the words that it takes, if there are few."""
    choices = "|".join(map(str, getattr(option.type, "choices", ())))
    return ". ".join(filter(None, (choices, _RANGE.sub("", text))))


class AliasedGroup(click.Group):
    """A group that also finds its commands by aliases, and suggests the nearest name.

    `late` is its commands that are imported when they are asked for: what one of them needs would
    have every other start half as fast. `elsewhere` is what other tools call a thing that has
    another name here, and the whole command.
    """

    command_class = SwarmCommand

    def __init__(
        self,
        *args: Any,
        late: Mapping[str, LazyCommand] | None = None,
        elsewhere: Mapping[str, str] | None = None,
        **kwargs: Any,
    ) -> None:
        super().__init__(*args, **kwargs)
        self._late = late or {}
        self._elsewhere = elsewhere or {}

    def main(self, *args: Any, **options: Any) -> Any:
        """click's own, wherever its output goes."""
        with guard_stdio():
            return super().main(*args, **options)

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Every command, imported or not."""
        return sorted({*super().list_commands(ctx), *self._late})

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """click's own look-up, then the alias's."""
        return self._found(ctx, cmd_name) or self._found(ctx, _ALIASES.get(cmd_name, cmd_name))

    def _found(self, ctx: click.Context, name: str) -> click.Command | None:
        if name in self._late and name not in self.commands:
            late = self._late[name]
            module = importlib.import_module(late.module)
            self.add_command(getattr(module, late.attribute or name), name)
        return super().get_command(ctx, name)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """By section, each with its one line."""
        sections: dict[str, list[tuple[str, str]]] = {}
        for name, late in self._late.items():
            sections.setdefault(late.section, []).append((name, late.summary))
        for name in super().list_commands(ctx):
            if name not in self._late:
                command = self.commands[name]
                about = command.get_short_help_str(limit=formatter.width)
                sections.setdefault(_COMMANDS, []).append((name, about))
        for title, records in sections.items():
            with formatter.section(title):
                formatter.write_dl(sorted(records) if title == _COMMANDS else records)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Names of commands, for which none is imported, and options."""
        names = [name for name in self.list_commands(ctx) if name.startswith(incomplete)]
        about = {name: late.summary for name, late in self._late.items()}
        items = [CompletionItem(name, help=about.get(name)) for name in names]
        return [*items, *click.Command.shell_complete(self, ctx, incomplete)]

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """click's own; raises UsageError with the command that was meant."""
        if self.get_command(ctx, args[0]) is None and not args[0].startswith("-"):
            ctx.fail(f"No such command {args[0]!r}. {self._hint(ctx, args[0])}")
        return super().resolve_command(ctx, args)

    def _hint(self, ctx: click.Context, word: str) -> str:
        if word in self._elsewhere:
            return f"Here it is `{self._elsewhere[word]}`."
        known = self.list_commands(ctx)
        near = [name for name in known if name.startswith(word)]
        near = near or closest_match(word, known)
        return f"Did you mean {near[0]!r}?" if near else f"`{ctx.command_path} --help` lists them."
