"""The base class of the root commands, whose errors often quote their arguments."""

import re
from typing import Any, Final

import click

_VARIABLE: Final = r"(?s)([A-Z_][A-Z0-9_]*)=.+"


class MaskedGroup(click.Group):
    """A group that hides credentials and misplaced `NAME=VALUE` arguments in errors."""

    def invoke(self, ctx: click.Context) -> Any:
        args = list(ctx.args)
        try:
            return super().invoke(ctx)
        except click.ClickException as error:
            from swarmd.common import masking  # noqa: PLC0415 - deferred for startup time

            matches = filter(None, (re.fullmatch(_VARIABLE, arg) for arg in args))
            variables = {match[0]: f"{match[1]}={masking.MASK}" for match in matches}
            message = masking.hide_credentials(masking.replace_values(error.message, variables))
            vars(error)["message"] = message  # Click declares the attribute as final
            raise
