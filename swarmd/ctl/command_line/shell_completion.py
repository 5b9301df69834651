"""The `completion` command, shared by swarmd and swarmctl."""

from typing import Final

import click

_SHELLS: Final = ("bash", "zsh", "fish")
_ZSH_INIT: Final = "(( $+functions[compdef] )) || { autoload -Uz compinit && compinit }"


def completion_command(program: str) -> click.Command:
    """Create the command that prints a program's shell completion script."""

    @click.command(
        help="Print a shell completion script.\n\n"
        f'To enable completion in Bash: eval "$({program} completion bash)"'
    )
    @click.argument("shell", type=click.Choice(_SHELLS))
    @click.pass_context
    def completion(ctx: click.Context, shell: str) -> None:
        from click.shell_completion import get_completion_class  # noqa: PLC0415 - slow to import

        completer = get_completion_class(shell)
        assert completer is not None
        variable = f"_{program.upper()}_COMPLETE"
        script = completer(ctx.find_root().command, {}, program, variable).source()
        if shell == "zsh":
            # Click's script needs compinit, which in turn needs #compdef on the first line.
            script = script.replace("\n", f"\n{_ZSH_INIT}\n", 1)
        click.echo(script)

    return completion
