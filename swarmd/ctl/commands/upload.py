"""The `swarmctl upload` commands."""

from typing import Any, Final

import click

from swarmd.api.protos.artifacts_pb2 import UploadStatus
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.command_line.click_extensions import AliasedGroup
from swarmd.ctl.output.formats import list_format_option, show_list
from swarmd.ctl.output.render import format_size, quiet_option
from swarmd.rpc.uploads import list_uploads
from swarmd.rules.releases import upload_copies

_COLUMNS: Final = {
    "ID": "ID",
    "Name": "NAME",
    "Size": "SIZE",
    "Services": "SERVICES",
    "Copies": "COPIES",
    "Managers": "MANAGERS",
    "Status": "STATUS",
}
_DEFAULT_COLUMNS: Final = ("ID", "Name", "Size", "Services", "Copies", "Status")


@click.group(cls=AliasedGroup)
def upload() -> None:
    """List uploaded artifacts and their copies"""


@upload.command(examples="swarmctl upload ls --format '{{.Name}}: {{.Managers}}'")
@quiet_option
@list_format_option
@with_control
async def ls(control: Control, quiet: bool, output_format: str) -> None:
    """List the uploads that services and their revisions need

    The ID is the SHA-256 of the upload. COPIES shows how many of the managers have it.
    """
    uploads = await list_uploads(control.channel)
    show_list(
        output_format,
        _COLUMNS,
        [_fields(status) for status in uploads],
        objects=uploads,
        default_columns=_DEFAULT_COLUMNS,
        quiet=quiet,
    )


def _fields(status: UploadStatus) -> dict[str, Any]:
    holders, names = upload_copies.holders(status), upload_copies.manager_names(status)
    size = max(copy.size for copy in status.copies)
    return {
        "ID": status.digest,
        "Name": status.name,
        "Size": format_size(size) if size else "",
        "Services": ", ".join(status.services),
        "Copies": f"{len(holders)}/{len(status.copies)}",
        "Managers": ", ".join(sorted(names[copy.node_id] for copy in holders)),
        "Status": upload_copies.describe_problems(status) or "complete",
    }
