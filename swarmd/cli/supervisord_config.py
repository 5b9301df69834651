"""swarmd supervisord-config: the program swarmd, for a supervisord of the operator's own."""

import configparser
from typing import Any

import click

from swarmd.cli import supervisord as sv
from swarmd.cli.last_options import FORCE_NEW_CLUSTER, PROGRAM
from swarmd.cli.options import environment, node_config, node_options
from swarmd.errors import UnavailableError
from swarmd.state.state_dir import StateDir

_HEAD = """\
; A node of a swarm cluster. Put this where your supervisord includes files from, then:
;     supervisorctl update
; The node's tasks are programs of a supervisord of their own: `swarmd status` shows them.
"""


@click.command("supervisord-config", short_help="Print a [program:swarmd] for your supervisord.")
@node_options
@click.pass_context
def supervisord_config(ctx: click.Context, /, **values: Any) -> None:
    """Print a [program:swarmd] for a supervisord that you have already.

    swarmd supervisord-config > /etc/supervisor/conf.d/swarmd.conf

    Takes the options of `swarmd run`, and makes the state directory for the log.
    """
    place = StateDir(node_config(values).state_dir)
    given = environment(ctx)
    if "SWARMD_JOIN_TOKEN" in given:
        raise click.UsageError("the token would lie in that file: give --join-token-file")
    if FORCE_NEW_CLUSTER in given:
        raise click.UsageError("--force-new-cluster applies once: pass it to `swarmd start`")
    conf = configparser.RawConfigParser()
    try:
        conf.read_string(sv.render(sv.shipped_conf().read_text(encoding="utf-8"), place, given))
        sv.make_log_directory(place)
    except PermissionError as error:
        message = f"{error.filename} may not be written: run this as root, or give --state-dir"
        raise click.ClickException(message) from error
    except (OSError, UnavailableError) as error:
        raise click.ClickException(str(error)) from error
    section = f"program:{PROGRAM}"
    lines = (f"{name}={value}" for name, value in conf.items(section))
    click.echo("\n".join([f"{_HEAD}[{section}]", *lines]))
