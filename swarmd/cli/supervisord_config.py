"""`swarmd supervisord-config`: print a program section for an existing supervisord."""

import configparser
from pathlib import Path
from typing import Any

import click

from swarmd.cli import supervisord as sv
from swarmd.cli.last_options import FORCE_NEW_CLUSTER, PROGRAM, flags, last_options
from swarmd.cli.options import environment, node_config, node_options, not_overridden
from swarmd.cli.systemd import OBSTACLE_FIX, boot_entries, describe_obstacles
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.supervisord import leaving, predecessor
from swarmd.errors import UnavailableError
from swarmd.state.state_dir import StateDir
from swarmd.system.files.flushing import flush_user_files

_HEADER = """\
; Runs a swarmd node. Save this file in supervisord's include directory, then run:
;     supervisorctl update
; Only one supervisor should start the node: `swarmd doctor` names any other.
; The node's tasks run under a separate supervisord. Use `swarmd status` to list them.
"""


@click.command("supervisord-config", short_help="Print a program section for your own supervisord.")
@node_options
@click.pass_context
def supervisord_config(ctx: click.Context, /, **values: Any) -> None:
    """Print a [program:swarmd] section for an existing supervisord.

    The section has the node's saved options and the options given here, which are those of `swarmd
    run`. The command also creates the log directory. Example:

    swarmd supervisord-config > /etc/supervisor/conf.d/swarmd.conf
    """
    state_dir = StateDir(node_config(values).state_dir)
    saved = not_overridden(ctx, last_options(state_dir))
    variables = saved | environment(ctx)
    if "SWARMD_JOIN_TOKEN" in variables:
        raise click.UsageError("--join-token would be saved in the file: use --join-token-file")
    if FORCE_NEW_CLUSTER in variables:
        raise click.UsageError("--force-new-cluster applies once: pass it to `swarmd start`")
    conf = configparser.RawConfigParser()
    try:
        conf.read_string(
            sv.render(sv.shipped_conf().read_text(encoding="utf-8"), state_dir, variables)
        )
        sv.make_log_directory(state_dir)
    except PermissionError as error:
        message = f"{error.filename} is not writable: run this as root, or use --state-dir"
        raise click.ClickException(message) from error
    except (OSError, UnavailableError) as error:
        raise click.ClickException(str(error)) from error
    section = f"program:{PROGRAM}"
    lines = (f"{name}={value}" for name, value in conf.items(section))
    click.echo("\n".join([f"{_HEADER}[{section}]", *lines]))
    flush_user_files([Path("/dev/stdout")])
    if saved:
        click.echo(f"using saved options: {flags(saved)}", err=True)
    _warn_about_host(state_dir)


def _warn_about_host(state_dir: StateDir) -> None:
    for name, removal in boot_entries(state_dir).items():
        warn(f"{name} also starts this node at boot. To keep only your supervisord, {removal}")
    for moved, _ in leaving.find(state_dir):
        warn(
            f"{moved.file} is deployed as a stack, so it cannot run the node. To use that file,"
            f" first run `swarmd rollback --to supervisord {moved.stack}`"
        )
    for obstacles in filter(None, map(describe_obstacles, predecessor.UNITS)):
        warn(f"{obstacles}: {OBSTACLE_FIX}")
