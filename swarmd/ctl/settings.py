"""Global options, which precede the command name."""

from typing import Final, NamedTuple

DEFAULT_SOCKET: Final = "/var/run/swarmd.sock"  # duplicated because swarmd.config is slow to import


class Settings(NamedTuple):
    """The options that apply to every command."""

    socket: str = DEFAULT_SOCKET
    no_resolve: bool = False
