"""Name what a drain, a demotion or a removal affects, because it exists only on that server."""

from swarmd import api
from swarmd.api.protos.maintenance_pb2 import Holding
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.holdings import read_optional
from swarmd.ctl.client.resolve import display_name
from swarmd.ctl.command_line.warning import format_warning
from swarmd.ctl.output.table import printable, printable_text
from swarmd.rpc import holdings


async def warn_of_drain(control: Control, node: api.Node) -> list[str]:
    ignored = (Holding.QUORUM, Holding.UPLOAD, Holding.UNUSED_DATA)
    found = [item for item in await read_optional(control, node.id) if item.kind not in ignored]
    for item in found:
        if item.kind == Holding.LOCAL_DATA:  # Its replica may leave now, which the plan reports.
            item.remedy = ""
    heading = format_warning(f"a drain does not move what only {display_name(node)} has")
    return [printable_text(holdings.describe(heading, found))] if found else []


async def warn_of_demotion(control: Control, node: api.Node) -> list[str]:
    notices, name = [], display_name(node)
    for item in await read_optional(control, node.id):
        if item.kind == Holding.SUPERVISORD:
            notices.append(
                format_warning(
                    f"{item.description} keeps running on {name}, but `supervisorctl` can"
                    " start and stop its programs only on a manager"
                )
            )
        elif item.kind == Holding.UPLOAD:
            notices.append(format_warning(f"{name} had {item.description}: {item.recovery}"))
    return list(map(printable, notices))


async def warn_of_removal(control: Control, node: api.Node) -> list[str]:
    found = [item for item in await read_optional(control, node.id) if item.kind != Holding.QUORUM]
    heading = format_warning(f"the cluster has lost what only {display_name(node)} had")
    return [printable_text(holdings.describe(heading, found, is_lost=True))] if found else []
