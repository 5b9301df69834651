"""The `swarmctl ca` commands."""

import asyncio
from pathlib import Path
from typing import Final

import click

from swarmd import api
from swarmd.api.enums import enum_name
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import list_all, resolve
from swarmd.ctl.command_line.click_extensions import AliasedGroup
from swarmd.ctl.commands.cluster import parse_external_ca, read_pem
from swarmd.rpc.updates import update_object
from swarmd.security.certificates import encode_issuer, parse_chain

_POLL_SECONDS: Final = 0.5
_MAX_LISTED_NODES: Final = 5


@click.group(cls=AliasedGroup)
def ca() -> None:
    """Manage the root certificate authority"""


@ca.command()
@with_control
async def show(control: Control) -> None:
    """Print the root CA certificate"""
    cluster = await resolve(control, "cluster", "default")
    click.echo(cluster.root_ca.ca_cert.decode(), nl=False)


@ca.command()
@click.option(
    "--ca-cert",
    type=click.Path(exists=True, path_type=Path),
    help="PEM file with the new root CA certificate",
)
@click.option(
    "--ca-key",
    type=click.Path(exists=True, path_type=Path),
    help="PEM file with the new root CA private key",
)
@click.option(
    "--external-ca",
    multiple=True,
    help="External CA that signs with the new root (protocol=cfssl,url=URL; repeatable)",
)
@click.option("-d", "--detach", is_flag=True, help="Do not wait for the rotation to complete")
@with_control
async def rotate(
    control: Control,
    ca_cert: Path | None,
    ca_key: Path | None,
    external_ca: tuple[str, ...],
    detach: bool,
) -> None:
    """Rotate the root CA and reissue all node certificates

    A new root CA is generated unless you provide one with --ca-cert.
    """
    if (ca_key or external_ca) and not ca_cert:
        option = "--ca-key" if ca_key else "--external-ca"
        raise click.UsageError(f"{option} requires --ca-cert.")
    cluster = await resolve(control, "cluster", "default")
    request = api.UpdateClusterRequest(spec=cluster.spec)
    config = request.spec.ca_config
    if ca_cert:
        config.signing_ca_cert = read_pem(ca_cert)
        config.signing_ca_key = read_pem(ca_key) if ca_key else b""
        for signer in map(parse_external_ca, external_ca):
            signer.ca_cert = signer.ca_cert or config.signing_ca_cert
            config.external_cas.append(signer)
    else:
        config.force_rotate += 1
    response = await update_object(control.call, cluster, request)
    if not detach and response.cluster.root_ca.HasField("root_rotation"):
        await _wait_for_rotation(control)
    if not detach:
        updated = await resolve(control, "cluster", "default")
        click.echo(f"root CA: {updated.root_ca.ca_cert_hash}")


async def _wait_for_rotation(control: Control) -> None:
    """Print progress until the rotation completes. Ctrl+C does not cancel the rotation."""
    last_line = ""
    while True:
        cluster = await resolve(control, "cluster", "default")
        if not cluster.root_ca.HasField("root_rotation"):
            return
        line = _format_progress(await list_all(control, "node"), cluster.root_ca.root_rotation)
        if line != last_line:
            click.echo(line, err=True)
            last_line = line
        await asyncio.sleep(_POLL_SECONDS)


def _format_progress(nodes: list[api.Node], rotation: api.RootRotation) -> str:
    """Count the nodes with a certificate from the new root, and list those still pending."""
    issuer_keys = [node.description.tls_info.cert_issuer_public_key for node in nodes]
    key = _public_key(rotation.ca_cert)
    pending = [
        _describe_node(node)
        for node, issuer_key in zip(nodes, issuer_keys, strict=True)
        if issuer_key != key
    ]
    summary = f"{len(nodes) - len(pending)} of {len(nodes)} nodes have a new certificate"
    names = ", ".join(pending[:_MAX_LISTED_NODES]) + (
        " …" if len(pending) > _MAX_LISTED_NODES else ""
    )
    return f"{summary}; waiting for {names}" if pending else summary


def _describe_node(node: api.Node) -> str:
    state = enum_name(api.NodeStatus.State, node.status.state)
    return f"{node.description.hostname or node.id} ({state})"


def _public_key(pem: bytes) -> bytes:
    return encode_issuer(parse_chain(pem)[0])[1]
