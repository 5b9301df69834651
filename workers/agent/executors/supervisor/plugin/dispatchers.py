"""Poll the descriptors of all tasks as one. supervisord's loop would visit each in every pass."""

import select
from collections.abc import Iterable, Mapping
from typing import Any, Final

from supervisor.medusa import asyncore_25 as asyncore

_ONCE: Final = select.EPOLLIN | select.EPOLLONESHOT


class Dispatchers:
    """A dispatcher in supervisord's socket map that passes read events on.

    A descriptor reports one event, and reports the next once its dispatcher is `readable` again.
    While a dispatcher `is_busy`, that is checked in every pass.
    """

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self._all: dict[int, Any] = {}
        self._to_check: dict[int, Any] = {}
        asyncore.socket_map[self._epoll.fileno()] = self

    def add(self, dispatchers: Mapping[int, Any]) -> None:
        for descriptor, dispatcher in dispatchers.items():
            self._epoll.register(descriptor, _ONCE)
            self._all[descriptor] = dispatcher

    def remove(self, descriptors: Iterable[int]) -> None:
        """Stop polling descriptors. Call this before closing them."""
        for descriptor in descriptors:
            self._to_check.pop(descriptor, None)
            if self._all.pop(descriptor, None):
                self._epoll.unregister(descriptor)

    def close(self) -> None:
        del asyncore.socket_map[self._epoll.fileno()]
        self._epoll.close()

    # The dispatcher interface that supervisord's loop requires.

    def readable(self) -> bool:
        for descriptor, dispatcher in list(self._to_check.items()):
            if dispatcher.readable():
                if not getattr(dispatcher, "is_busy", False):
                    del self._to_check[descriptor]
                self._epoll.modify(descriptor, _ONCE)
        return True

    def writable(self) -> bool:
        return False

    def handle_read_event(self) -> None:
        ready = {descriptor: self._all[descriptor] for descriptor, _ in self._epoll.poll(0)}
        self._to_check |= ready
        for dispatcher in ready.values():
            try:
                dispatcher.handle_read_event()
            except Exception:  # noqa: BLE001 - as in supervisord's loop
                dispatcher.handle_error()

    def handle_error(self) -> None:
        """Continue. The descriptors that were not read report their events again."""
