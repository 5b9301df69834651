"""The base class of the root commands, whose errors often quote their arguments."""

import re
from typing import Any, Final

import click

from swarmd import masking

_VARIABLE: Final = re.compile(r"([A-Z_][A-Z0-9_]*)=.+", re.DOTALL)


class MaskedGroup(click.Group):
    """A group that hides credentials and misplaced `NAME=VALUE` arguments in errors."""

    def invoke(self, ctx: click.Context) -> Any:
        matches = filter(None, map(_VARIABLE.fullmatch, ctx.args))
        variables = {match[0]: f"{match[1]}={masking.MASK}" for match in matches}
        try:
            return super().invoke(ctx)
        except click.ClickException as error:
            message = masking.hide_credentials(masking.replace_values(error.message, variables))
            vars(error)["message"] = message  # Click declares the attribute as final
            raise
