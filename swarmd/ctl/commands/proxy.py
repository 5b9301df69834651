"""The `swarmctl proxy` commands."""

import asyncio
import time
from collections.abc import Sequence
from typing import BinaryIO, Final

import click

from swarmd.api.protos.proxy_pb2 import GetProxyRequest, GetProxyResponse, ProxySettings
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.domains import list_domains
from swarmd.ctl.command_line.click_extensions import AliasedGroup
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.table import printable_text
from swarmd.errors import FailedPreconditionError, InvalidArgumentError
from swarmd.features import nginx_directives
from swarmd.rules.networking import domain_names, proxy_settings

_WAIT_SECONDS: Final = 60.0
_POLL_SECONDS: Final = 0.1


@click.group(cls=AliasedGroup)
def proxy() -> None:
    """Manage the HTTPS proxy"""


@proxy.command(
    examples="swarmctl proxy enable --accept-terms",
    help="Serve the domains of services on ports 80 and 443\n\n"
    f"The nodes need nginx {proxy_settings.MIN_NGINX} or later."
    " Repeat the command to change a setting; the others are kept.",
)
@click.option("--accept-terms", is_flag=True, help="Accept the terms of service of the ACME CA")
@click.option(
    "--constraint",
    "constraints",
    multiple=True,
    metavar="EXPRESSION",
    help='Run the proxy only on the nodes that match ("" for all nodes)',
)
@click.option(
    "--trusted-proxy",
    "trusted_proxies",
    multiple=True,
    metavar="CIDR",
    help='Trust the forwarded headers from this load balancer or CDN ("" for none)',
)
@click.option(
    "--proxy-protocol/--no-proxy-protocol",
    default=None,
    help="Require a PROXY protocol header on each connection, as a TCP load balancer sends it",
)
@click.option("--acme-directory", metavar="URL", help="Use this CA instead of Let's Encrypt")
@click.option(
    "--acme-ca", type=click.File("rb"), help="PEM roots for the certificate of the directory's URL"
)
@with_control
async def enable(
    control: Control,
    *,
    accept_terms: bool,
    constraints: Sequence[str],
    trusted_proxies: Sequence[str],
    proxy_protocol: bool | None,
    acme_directory: str | None,
    acme_ca: BinaryIO | None,
) -> None:
    settings = (await _get(control)).settings
    settings.enabled = True
    if constraints:
        settings.constraints[:] = filter(None, constraints)
    if trusted_proxies:
        settings.trusted_proxies[:] = " ".join(trusted_proxies).replace(",", " ").split()
    if proxy_protocol is not None:
        settings.proxy_protocol = proxy_protocol
    if acme_directory is not None:
        settings.acme_directory = acme_directory
    if acme_ca is not None:
        settings.acme_ca = _read_text(acme_ca)
    if accept_terms:
        settings.accepted_directory = proxy_settings.directory(settings)
    nodes = await _apply(control, settings)
    if reason := proxy_settings.why_no_acme(settings):
        click.echo(f"Note: {printable_text(reason)}", err=True)
    _report_nodes(nodes)


def _report_nodes(nodes: Sequence[GetProxyResponse.Node]) -> None:
    if serving := [node.hostname for node in nodes if not node.error]:
        click.echo(printable_text(f"The proxy runs on {', '.join(serving)}"))
    if not nodes or len(serving) < len(nodes):
        problems = [f"{node.hostname}: {node.error}" for node in nodes if node.error]
        problems = problems or ["no running swarmd node matches the constraints"]
        raise FailedPreconditionError(
            "\n".join(["the proxy is enabled, and starts once this is fixed:", *problems])
        )


@proxy.command(examples="swarmctl proxy disable")
@with_control
async def disable(control: Control) -> None:
    """Stop the proxy on all nodes

    The settings and certificates are kept, but the certificates are not renewed.
    """
    settings = (await _get(control)).settings
    if settings.enabled:
        settings.enabled = False
        await _apply(control, settings)
    click.echo("The proxy is disabled")


@proxy.command(examples="swarmctl proxy include --domain shop.example.com ./shop.conf")
@click.argument("file", type=click.File("rb"), required=False)
@click.option("--domain", metavar="NAME", help="The domain whose server block includes the file")
@with_control
async def include(control: Control, file: BinaryIO | None, domain: str | None) -> None:
    """Set or print additional nginx directives

    Without --domain, the file belongs to the http block. An empty file removes the directives, and
    without FILE they are printed. If nginx refuses the file, or a line would have no effect, the
    previous file stays in use.
    """
    try:
        name = proxy_settings.HTTP_BLOCK if domain is None else domain_names.parse_name(domain)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--domain") from error
    settings = (await _get(control)).settings
    previous = settings.includes.get(name, "")
    if file is None:
        click.echo(previous, nl=False)
        return
    _check_include(file.name, text := _read_text(file), is_domain=bool(name))
    nodes = await _set_include(control, settings, name, text)
    if refused := next((node for node in nodes if name in node.site_errors), None):
        await _set_include(control, (await _get(control)).settings, name, previous)
        reason = refused.site_errors[name]
        raise InvalidArgumentError(f"{file.name} is not in use: {refused.hostname}: {reason}")
    is_served = not name or any(
        status.name == name for status in (await list_domains(control)).domains
    )
    if not (is_served and any(not node.error for node in nodes)):
        warn("the file is not checked until a node serves its domain")


@proxy.command(examples="swarmctl proxy ca > swarmd-local.crt")
@with_control
async def ca(control: Control) -> None:
    """Print the root certificate of the local CA, which signs private names"""
    if not (root := (await list_domains(control)).local_ca):
        raise FailedPreconditionError("there is no local CA yet: run `swarmctl proxy enable`")
    click.echo(root, nl=False)


async def _get(control: Control) -> GetProxyResponse:
    response: GetProxyResponse = await control.proxy.GetProxy(GetProxyRequest())
    return response


def _check_include(file_name: str, text: str, *, is_domain: bool) -> None:
    """Refuse lines that would not take effect. A manager cannot, because stored files have them."""
    block = nginx_directives.parse(text)
    if faults := [
        *nginx_directives.find_failures(block),
        *nginx_directives.find_ignored(block, is_domain=is_domain),
    ]:
        raise InvalidArgumentError("\n".join([f"{file_name} is not in use:", *faults]))


async def _set_include(
    control: Control, settings: ProxySettings, name: str, text: str
) -> Sequence[GetProxyResponse.Node]:
    settings.includes[name] = text
    if not text.strip():
        del settings.includes[name]
    return await _apply(control, settings)


async def _apply(control: Control, settings: ProxySettings) -> Sequence[GetProxyResponse.Node]:
    """Store the settings, and return the selected nodes once each has applied them or failed."""
    version = (await control.proxy.UpdateProxy(settings)).meta.version.index
    deadline = time.monotonic() + _WAIT_SECONDS
    while True:
        nodes = (await _get(control)).nodes
        late = [node for node in nodes if node.version < version]
        if not late or time.monotonic() > deadline:
            for node in late:
                node.error = f"no response in {_WAIT_SECONDS:g} s: run `swarmd status` there"
            return nodes
        await asyncio.sleep(_POLL_SECONDS)


def _read_text(file: BinaryIO) -> str:
    data = file.read(proxy_settings.MAX_FILE_BYTES + 1)
    if len(data) > proxy_settings.MAX_FILE_BYTES:
        raise InvalidArgumentError(f"{file.name} exceeds {proxy_settings.MAX_FILE_BYTES:,} bytes")
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        raise InvalidArgumentError(f"{file.name} is not UTF-8 text: save it as UTF-8") from error
