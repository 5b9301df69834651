"""Copy files to and from a task, as a tar archive on the streams of a remote command."""

import asyncio
import os
from typing import Final

from swarmd.common.concurrency import OwnedTasks
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.table import printable_text
from swarmd.errors import SwarmError
from swarmd.rpc.exec_calls import RemoteCommand
from swarmd.rules.runtime import exec_requests
from swarmd.system.files import archives

_MAX_MESSAGE_BYTES: Final = 4096


class Transfer:
    """One copy. Methods raise SwarmError, or ArchiveError for a local file."""

    def __init__(self, command: RemoteCommand, task_name: str) -> None:
        self._command = command
        self._task_name = task_name
        self._messages = b""

    async def download(self, source: str, target: str) -> None:
        """Extract the task's path `source` at the local path `target`."""
        loop = asyncio.get_running_loop()

        def next_chunk() -> bytes:
            return asyncio.run_coroutine_threadsafe(self._read(), loop).result()

        def extract() -> None:
            name, is_directory = archives.split(source)[1], os.path.isdir(target)  # noqa: PTH112 - Path("") is a directory
            directory, new_name = archives.destination(target, name, is_directory=is_directory)
            archives.unpack(
                next_chunk,
                directory,
                _warn,
                name=name,
                new_name=new_name,
                confine=True,
                is_local=True,
            )

        await asyncio.to_thread(extract)
        await self._finish()

    async def upload(self, source: str, target: str) -> None:
        """Extract the local path `source` at the task's path `target`."""
        is_directory = (await self._read()).startswith(b"directory")
        _, name = archives.destination(target, archives.split(source)[1], is_directory=is_directory)
        async with OwnedTasks() as owned:
            finishing = owned.start(self._finish())
            for chunk in archives.pack(source, name, _warn, is_local=True):
                if finishing.done():  # The task has failed, for example because its disk is full.
                    break
                await self._command.write(chunk)
            await self._command.close_stdin()
            await finishing

    async def _read(self) -> bytes:
        """Return the next output, or b"" if the remote side has finished successfully."""
        while (output := await self._command.read()) is not None:
            if output.stdout:
                return output.stdout
            self._messages = (self._messages + output.stderr)[-_MAX_MESSAGE_BYTES:]
        if code := self._command.exit_code:
            reason = self._messages.decode(errors="replace").strip() or f"exit code {code}"
            if code == exec_requests.NOT_FOUND:
                reason = "the image lacks sh or tar: use `docker cp` on the task's node"
            raise SwarmError(f"{self._task_name}: {reason}")
        return b""

    async def _finish(self) -> None:
        while await self._read():
            pass
        for line in self._messages.decode(errors="replace").splitlines():
            _warn(line)


def _warn(message: str) -> None:
    warn(printable_text(message))
