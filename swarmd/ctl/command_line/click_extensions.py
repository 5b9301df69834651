"""Click extensions for compatibility with Go command-line tools, and for readable help.

They add command aliases, the `--flag=true` syntax, suggestions for mistyped names, grouped help and
lazily imported commands.
"""

import importlib
import itertools
import re
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click

from swarmd.ctl.command_line import hints, ignored_flags
from swarmd.ctl.command_line.masked_group import MaskedGroup
from swarmd.ctl.command_line.stdio import guard_stdio

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

_DEFAULT_SECTION: Final = "Commands"
_COMMON: Final = "Common options"
_ALIASES: Final = {"rm": "remove", "svc": "service", "list": "ls", "log": "logs"}
_RANGE_SUFFIX: Final = r"\s*\[[^\[]*\bx\b[<>=\d-]*\]$"  # Click's "[x>=0]" in help text
_TRUE: Final = frozenset({"1", "t", "true"})
_FALSE: Final = frozenset({"0", "f", "false"})


class LazyCommand(NamedTuple):
    """A command that is imported on first use, with its entry in the parent's help."""

    module: str
    summary: str  # empty for a command that the help omits
    section: str = _DEFAULT_SECTION
    attribute: str = ""  # name in the module; defaults to the command name


def option_group(title: str, *options: Callable[..., Any]) -> tuple[Callable[..., Any], ...]:
    """Wrap option decorators so that help lists the options under `title`."""

    def add_to_group(option: Callable[..., Any]) -> Callable[..., Any]:
        def add(command: Any) -> Any:
            command = option(command)
            command.__click_params__[-1].help_group = title
            return command

        return add

    return tuple(map(add_to_group, options))


class SwarmCommand(click.Command):
    """A command that accepts `--detach=false` for boolean flags and has examples in its help."""

    def __init__(
        self, *args: Any, examples: str = "", common: Collection[str] = (), **kwargs: Any
    ) -> None:
        super().__init__(*args, **kwargs)
        self.examples = examples
        self._common = common  # the flags that the help lists first

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments, suggesting the closest flag if one is unknown."""
        try:
            return super().parse_args(ctx, list(self._expand_switches(ctx, args)))
        except click.NoSuchOption as error:
            if hint := hints.find_equivalent(f"{self.name}:{error.option_name}"):
                message = f"No such option {error.option_name!r}. {hint}"
                raise click.NoSuchOption(error.option_name, message, ctx=ctx) from None
            candidates = [
                name
                for param in self.get_params(ctx)
                for name in param.opts
                if name.startswith("--")
            ]
            matches = hints.guess(error.option_name, candidates)
            raise click.NoSuchOption(error.option_name, possibilities=matches, ctx=ctx) from None

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command, after warning about flags that override each other."""
        ignored_flags.warn_and_reset(ctx)
        return super().invoke(ctx)

    def _expand_switches(self, ctx: click.Context, args: list[str]) -> Iterator[str]:
        """Rewrite `--switch=VALUE`, except in the values of flags and in a task's command line."""
        params = self.get_params(ctx)
        value_flags = {
            name
            for param in params
            if isinstance(param, click.Option) and not param.is_flag
            for name in param.opts
        }
        remaining = iter(args)
        for arg in remaining:
            if arg == "--" or not (arg.startswith("-") or ctx.allow_interspersed_args):
                yield from (arg, *remaining)
                return
            yield from self._expand_switch(arg, params)
            if _needs_value(arg, value_flags):
                yield from itertools.islice(remaining, 1)

    def _expand_switch(self, arg: str, params: list[click.Parameter]) -> list[str]:
        flags = {name for param in params for name in param.opts}
        if arg == "--json" and arg not in flags and "--format" in flags:
            return ["--format=json"]
        name, separator, value = arg.partition("=")
        if not separator or not name.startswith("-"):
            return [arg]
        switch = next((p for p in params if name in p.opts), None)
        if not isinstance(switch, click.Option) or not switch.is_flag:
            return [arg]
        if value.lower() in _TRUE:
            return [name]
        if value.lower() in _FALSE:
            return switch.secondary_opts[:1]
        raise click.BadParameter(f"{value!r} is neither true nor false", param_hint=name)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the options by group, omitting their aliases."""
        groups: dict[str, list[tuple[str, str]]] = {}
        for param in self.get_params(ctx):
            record = param.get_help_record(ctx)
            if record is not None and isinstance(param, click.Option):
                title = getattr(param, "help_group", "Options")
                title = title if set(param.opts).isdisjoint(self._common) else _COMMON
                groups.setdefault(title, []).append(
                    (_display_names(param), _help_text(param, record[1]))
                )
        for title, records in sorted(
            groups.items(), key=lambda group: (group[0] != _COMMON, group[0] == "Options")
        ):
            with formatter.section(title):
                formatter.write_dl(records, col_max=30)

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the epilog, followed by the examples without rewrapping them."""
        super().format_epilog(ctx, formatter)
        if self.examples:
            with formatter.section("Examples"):
                for line in self.examples.strip().splitlines():
                    formatter.write(f"  {line.strip()}\n")


def _needs_value(arg: str, value_flags: set[str]) -> bool:
    """Return whether the next argument is this flag's value, also in a group such as `-dp`."""
    if not re.fullmatch("-[A-Za-z]+", arg):
        return arg in value_flags
    *first, last = (f"-{letter}" for letter in arg[1:])
    return last in value_flags and value_flags.isdisjoint(first)


def _display_names(option: click.Option) -> str:
    """Return the option's short name and its first long name."""
    short = [name for name in option.opts if not name.startswith("--")][:1]
    long = [name for name in option.opts if name.startswith("--")][:1]
    return ", ".join(short + long)


def _help_text(option: click.Option, text: str) -> str:
    """Return the help text without Click's range notation, followed by any choices."""
    text = re.sub(_RANGE_SUFFIX, "", text)
    choices = "|".join(map(str, getattr(option.type, "choices", ())))
    return f"{text} [{choices}]" if choices else text


class AliasedGroup(MaskedGroup):
    """A command group with aliases, lazy imports and suggestions for unknown commands.

    `lazy_commands` are imported on first use, because importing all commands would double the
    startup time. `suggestions` maps the names of commands that are elsewhere to their command line.
    """

    command_class = SwarmCommand

    def __init__(
        self,
        *args: Any,
        lazy_commands: Mapping[str, LazyCommand] | None = None,
        suggestions: Mapping[str, str] | None = None,
        **kwargs: Any,
    ) -> None:
        super().__init__(*args, **kwargs)
        self._lazy_commands = lazy_commands or {}
        self._suggestions = suggestions or {}

    def main(self, *args: Any, **options: Any) -> Any:
        """Run the group, handling closed or failing standard streams."""
        with guard_stdio():
            return super().main(*args, **options)

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return all command names, including those that have not been imported yet."""
        return sorted({*super().list_commands(ctx), *self._lazy_commands})

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Look up a command by name, then by alias."""
        return self._load_command(ctx, cmd_name) or self._load_command(
            ctx, _ALIASES.get(cmd_name, cmd_name)
        )

    def _load_command(self, ctx: click.Context, name: str) -> click.Command | None:
        if name in self._lazy_commands and name not in self.commands:
            lazy = self._lazy_commands[name]
            module = importlib.import_module(lazy.module)
            self.add_command(self.adapt(getattr(module, lazy.attribute or name), lazy), name)
        return super().get_command(ctx, name)

    def adapt(self, command: click.Command, _: LazyCommand) -> click.Command:
        """Return the command to add after it has been imported."""
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the commands and their summaries by section."""
        sections: dict[str, list[tuple[str, str]]] = {}
        for name, lazy in self._lazy_commands.items():
            if lazy.summary:
                sections.setdefault(lazy.section, []).append((name, lazy.summary))
        for name in super().list_commands(ctx):
            if name not in self._lazy_commands:
                command = self.commands[name]
                summary = command.get_short_help_str(limit=formatter.width)
                sections.setdefault(_DEFAULT_SECTION, []).append((name, summary))
        for title, records in sorted(
            sections.items(), key=lambda item: item[0] != _DEFAULT_SECTION
        ):
            with formatter.section(title):
                formatter.write_dl(sorted(records) if title == _DEFAULT_SECTION else records)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> "list[CompletionItem]":
        """Complete command and option names without importing any command."""
        from click.shell_completion import CompletionItem  # noqa: PLC0415 - slow to import

        names = [name for name in self.list_commands(ctx) if name.startswith(incomplete)]
        summaries = {name: lazy.summary for name, lazy in self._lazy_commands.items()}
        items = [
            CompletionItem(name, help=summaries.get(name))
            for name in names
            if summaries.get(name) != ""
        ]
        return [*items, *click.Command.shell_complete(self, ctx, incomplete)]

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Resolve the command, or raise UsageError with a suggestion."""
        if self.get_command(ctx, args[0]) is None and not args[0].startswith("-"):
            ctx.fail(f"No such command {args[0]!r}. {self._hint(ctx, args[0])}")
        return super().resolve_command(ctx, args)

    def _hint(self, ctx: click.Context, typed: str) -> str:
        if typed in self._suggestions:
            return f"Use `{self._suggestions[typed]}` instead."
        if ctx.parent is None and (hint := hints.find_equivalent(typed, self.name or "")):
            return hint
        hidden = {name for name, lazy in self._lazy_commands.items() if not lazy.summary}
        matches = hints.guess(typed, sorted({*self.list_commands(ctx)} - hidden))
        return f"Did you mean {matches[0]!r}?" if matches else f"See `{ctx.command_path} --help`."
