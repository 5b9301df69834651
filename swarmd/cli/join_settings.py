"""Pass the join address and token to the node through join.json.

The file is private, which keeps the token out of command lines and supervisord.conf. The node
deletes it after joining.
"""

import json
from dataclasses import asdict, dataclass, field
from typing import Any, Final, Self

import click

from swarmd.cli.options import is_explicit
from swarmd.config import NodeConfig
from swarmd.state.state_dir import StateDir, make_private, replace_file

VARIABLES: Final = frozenset(
    {
        "SWARMD_JOIN_ADDR",
        "SWARMD_JOIN_TOKEN",
        "SWARMD_JOIN_TOKEN_FILE",
        "SWARMD_AVAILABILITY",
    }
)
"""The environment variables of the options stored in the file."""


@dataclass(frozen=True, slots=True)
class JoinSettings:
    """The options of `swarmd join`."""

    join_addr: str
    join_token: str = field(repr=False)
    availability: str = "active"

    @classmethod
    def from_config(cls, config: NodeConfig) -> Self:
        return cls(config.join_addr, config.join_token, config.availability)

    @classmethod
    def load(cls, state_dir: StateDir) -> Self | None:
        """Read the file, or return None if it is missing. Raise ClickException if invalid."""
        try:
            return cls(**json.loads(state_dir.join_settings.read_bytes()))
        except (FileNotFoundError, NotADirectoryError):
            return None
        except PermissionError:
            raise
        except (OSError, ValueError, TypeError) as error:
            if state_dir.node_certificate.exists():  # The join has succeeded.
                return None
            raise click.ClickException(
                f"{state_dir.join_settings} cannot be used ({type(error).__name__}): remove it, and"
                " pass --join-addr and --join-token again"
            ) from error

    def save(self, state_dir: StateDir) -> None:
        """Write the file. May raise OSError."""
        make_private(state_dir.root)
        replace_file(state_dir.join_settings, json.dumps(asdict(self)).encode())


def with_join_settings(ctx: click.Context, pending: JoinSettings | None = None) -> dict[str, Any]:
    """Return the parsed options with a pending join, which overrides the configuration file."""
    values = dict(ctx.params)
    if not is_explicit(ctx, "join_addr"):
        pending = pending or JoinSettings.load(StateDir(values["state_dir"]))
    return values | asdict(pending) | {"join_token_file": None} if pending else values
