# ruff: noqa: N802  the CSI specification defines the method names
"""A working CSI plugin whose volumes are directories and whose mounts are symbolic links.

    async with CsiDriver(root, socket) as driver: ...        in the test's event loop
    python tests/fakes/csi_driver.py ROOT SOCKET NODE_ID     as a process, for real nodes

All state is stored under the root directory, so it survives a restart and can be shared between
nodes. Like a real plugin, it refuses to delete an attached volume, attach one that is attached
elsewhere, or publish one that is not staged.

Each call reads `faults.json` in the root, which maps a method name, or "*" for all methods, to
{"fails": "CODE", "hangs": seconds}.
"""

import asyncio
import contextlib
import ctypes
import json
import shutil
import signal
import sys
from pathlib import Path
from typing import Any, Self

import grpc
from grpc import aio

from swarmd.api.protos import csi_pb2 as csi
from swarmd.api.protos import csi_pb2_grpc

_Mode = csi.VolumeCapability.AccessMode.Mode
_PR_SET_PDEATHSIG = 1
_SINGLE = frozenset({_Mode.SINGLE_NODE_WRITER, _Mode.SINGLE_NODE_READER_ONLY})


class CsiDriver(
    csi_pb2_grpc.IdentityServicer, csi_pb2_grpc.ControllerServicer, csi_pb2_grpc.NodeServicer
):
    """The CSI Controller and Node services. `zone` sets the node's optional topology."""

    def __init__(
        self,
        root: Path,
        socket: Path,
        node_id: str = "here",
        *,
        zone: str = "",
        stages: bool = True,
        max_volumes: int = 0,
        has_controller: bool = True,
        has_node: bool = True,
    ) -> None:
        self.root = root
        self.socket = socket
        self._node_id = node_id
        self._zone = zone
        self._stages = stages
        self._max_volumes = max_volumes
        self._has_controller = has_controller
        self._has_node = has_node
        self._server: aio.Server | None = None

    async def __aenter__(self) -> Self:
        (self.root / "volumes").mkdir(parents=True, exist_ok=True)
        self.socket.unlink(missing_ok=True)
        self._server = aio.server()
        csi_pb2_grpc.add_IdentityServicer_to_server(self, self._server)
        if self._has_controller:
            csi_pb2_grpc.add_ControllerServicer_to_server(self, self._server)
        if self._has_node:
            csi_pb2_grpc.add_NodeServicer_to_server(self, self._server)
        self._server.add_insecure_port(f"unix:{self.socket}")
        await self._server.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        assert self._server is not None
        await self._server.stop(0)

    # Test controls

    def set_faults(self, **faults: dict[str, Any]) -> None:
        """Replace the injected faults, as in `set_faults(CreateVolume={"fails": "INTERNAL"})`."""
        set_faults(self.root, faults)

    @property
    def calls(self) -> list[str]:
        """The names of the methods called so far, in order."""
        return calls(self.root)

    @property
    def volumes(self) -> dict[str, dict[str, Any]]:
        """The existing volumes, by ID."""
        return volumes(self.root)

    # Identity

    async def GetPluginInfo(self, request: Any, context: Any) -> csi.GetPluginInfoResponse:
        return csi.GetPluginInfoResponse(name="dirs.test", vendor_version="1")

    async def Probe(self, request: Any, context: Any) -> csi.ProbeResponse:
        await self._intercept("Probe", context)
        return csi.ProbeResponse()

    async def GetPluginCapabilities(
        self, request: Any, context: Any
    ) -> csi.GetPluginCapabilitiesResponse:
        service = csi.PluginCapability.Service
        kinds = [service.VOLUME_ACCESSIBILITY_CONSTRAINTS]
        if self._has_controller:
            kinds.append(service.CONTROLLER_SERVICE)
        capabilities = [csi.PluginCapability(service=service(type=kind)) for kind in kinds]
        return csi.GetPluginCapabilitiesResponse(capabilities=capabilities)

    # Controller

    async def ControllerGetCapabilities(
        self, request: Any, context: Any
    ) -> csi.ControllerGetCapabilitiesResponse:
        rpc = csi.ControllerServiceCapability.RPC
        kinds = [rpc.CREATE_DELETE_VOLUME, rpc.PUBLISH_UNPUBLISH_VOLUME]
        capabilities = [csi.ControllerServiceCapability(rpc=rpc(type=kind)) for kind in kinds]
        return csi.ControllerGetCapabilitiesResponse(capabilities=capabilities)

    async def CreateVolume(self, request: Any, context: Any) -> csi.CreateVolumeResponse:
        await self._intercept("CreateVolume", context)
        volume_id = f"vol-{request.name}"
        size = request.capacity_range.required_bytes
        record = {
            "name": request.name,
            "bytes": size,
            "parameters": dict(request.parameters),
            "secrets": dict(request.secrets),
            "single": request.volume_capabilities[0].access_mode.mode in _SINGLE,
            "zones": [
                topology.segments["zone"]
                for topology in request.accessibility_requirements.requisite
            ],
            "nodes": [],
        }
        volume = self.volumes.get(volume_id)
        if volume is not None and volume["bytes"] != size:
            await context.abort(grpc.StatusCode.ALREADY_EXISTS, "volume has a different size")
        if volume is None:
            (self.root / "volumes" / volume_id).mkdir()
            self._save(volume_id, record)
        return csi.CreateVolumeResponse(
            volume=csi.Volume(
                volume_id=volume_id,
                capacity_bytes=size,
                volume_context={"made": "yes"},
                accessible_topology=[csi.Topology(segments={"zone": z}) for z in record["zones"]],
            )
        )

    async def DeleteVolume(self, request: Any, context: Any) -> csi.DeleteVolumeResponse:
        await self._intercept("DeleteVolume", context)
        volume = self.volumes.get(request.volume_id)
        if volume is not None and volume["nodes"]:
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, "volume is attached")
        self._path(request.volume_id).unlink(missing_ok=True)
        shutil.rmtree(self.root / "volumes" / request.volume_id, ignore_errors=True)
        return csi.DeleteVolumeResponse()

    async def ControllerPublishVolume(
        self, request: Any, context: Any
    ) -> csi.ControllerPublishVolumeResponse:
        await self._intercept("ControllerPublishVolume", context)
        volume = await self._get_volume(request.volume_id, context)
        if volume["single"] and set(volume["nodes"]) - {request.node_id}:
            await context.abort(
                grpc.StatusCode.FAILED_PRECONDITION, f"volume is attached to {volume['nodes'][0]}"
            )
        volume["nodes"] = sorted({*volume["nodes"], request.node_id})
        self._save(request.volume_id, volume)
        return csi.ControllerPublishVolumeResponse(publish_context={"on": request.node_id})

    async def ControllerUnpublishVolume(
        self, request: Any, context: Any
    ) -> csi.ControllerUnpublishVolumeResponse:
        await self._intercept("ControllerUnpublishVolume", context)
        volume = self.volumes.get(request.volume_id)
        if volume is not None:
            detached = request.node_id or volume["nodes"]
            volume["nodes"] = [node_id for node_id in volume["nodes"] if node_id not in detached]
            self._save(request.volume_id, volume)
        return csi.ControllerUnpublishVolumeResponse()

    # Node

    async def NodeGetCapabilities(
        self, request: Any, context: Any
    ) -> csi.NodeGetCapabilitiesResponse:
        rpc = csi.NodeServiceCapability.RPC
        kinds = [rpc.STAGE_UNSTAGE_VOLUME] if self._stages else []
        capabilities = [csi.NodeServiceCapability(rpc=rpc(type=kind)) for kind in kinds]
        return csi.NodeGetCapabilitiesResponse(capabilities=capabilities)

    async def NodeGetInfo(self, request: Any, context: Any) -> csi.NodeGetInfoResponse:
        await self._intercept("NodeGetInfo", context)
        info = csi.NodeGetInfoResponse(
            node_id=self._node_id, max_volumes_per_node=self._max_volumes
        )
        if self._zone:
            info.accessible_topology.segments["zone"] = self._zone
        return info

    async def NodeStageVolume(self, request: Any, context: Any) -> csi.NodeStageVolumeResponse:
        await self._intercept("NodeStageVolume", context)
        volume = await self._get_volume(request.volume_id, context)
        if request.publish_context["on"] != self._node_id or self._node_id not in volume["nodes"]:
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, "volume is not attached here")
        (Path(request.staging_target_path) / "staged").touch()
        return csi.NodeStageVolumeResponse()

    async def NodeUnstageVolume(self, request: Any, context: Any) -> csi.NodeUnstageVolumeResponse:
        await self._intercept("NodeUnstageVolume", context)
        (Path(request.staging_target_path) / "staged").unlink(missing_ok=True)
        return csi.NodeUnstageVolumeResponse()

    async def NodePublishVolume(self, request: Any, context: Any) -> csi.NodePublishVolumeResponse:
        await self._intercept("NodePublishVolume", context)
        if self._stages and not (Path(request.staging_target_path) / "staged").exists():
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, "volume is not staged")
        target = Path(request.target_path)
        if not target.is_symlink():
            target.symlink_to(self.root / "volumes" / request.volume_id)
        return csi.NodePublishVolumeResponse()

    async def NodeUnpublishVolume(
        self, request: Any, context: Any
    ) -> csi.NodeUnpublishVolumeResponse:
        await self._intercept("NodeUnpublishVolume", context)
        Path(request.target_path).unlink(missing_ok=True)
        return csi.NodeUnpublishVolumeResponse()

    # Internals

    async def _intercept(self, method: str, context: Any) -> None:
        with (self.root / "calls").open("a") as file:
            file.write(f"{method}\n")
        path = self.root / "faults.json"
        faults = json.loads(path.read_text()) if path.exists() else {}
        fault = faults.get(method, faults.get("*", {}))
        await asyncio.sleep(fault.get("hangs", 0))
        if fault.get("fails"):
            await context.abort(grpc.StatusCode[fault["fails"]], "injected failure")

    async def _get_volume(self, volume_id: str, context: Any) -> dict[str, Any]:
        volume = self.volumes.get(volume_id)
        if volume is None:
            await context.abort(grpc.StatusCode.NOT_FOUND, "volume not found")
        assert volume is not None
        return volume

    def _path(self, volume_id: str) -> Path:
        return self.root / f"{volume_id}.json"

    def _save(self, volume_id: str, record: dict[str, Any]) -> None:
        new = self._path(volume_id).with_suffix(".new")
        new.write_text(json.dumps(record))
        new.replace(self._path(volume_id))


def set_faults(root: Path, faults: dict[str, Any]) -> None:
    """Replace the injected faults of the driver that uses `root`."""
    new = root / "faults.new"
    new.write_text(json.dumps(faults))
    new.replace(root / "faults.json")


def calls(root: Path) -> list[str]:
    path = root / "calls"
    return path.read_text().split() if path.exists() else []


def volumes(root: Path) -> dict[str, dict[str, Any]]:
    """Read all volumes, skipping any that are deleted concurrently."""
    by_id = {}
    for path in root.glob("vol-*.json"):
        with contextlib.suppress(FileNotFoundError):
            by_id[path.stem] = json.loads(path.read_text())
    return by_id


async def _main(root: str, socket: str, node_id: str) -> None:
    stopped = asyncio.Event()
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGTERM)  # exit with the test process
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stopped.set)
    async with CsiDriver(Path(root), Path(socket), node_id):
        sys.stdout.write("ready\n")
        sys.stdout.flush()
        await stopped.wait()


if __name__ == "__main__":
    asyncio.run(_main(*sys.argv[1:4]))
