"""Read objects from etcd's database file. An etcd that starts without a quorum serves no reads.

The file is a bbolt B+tree. Its bucket `key` maps each revision to the entry that it wrote.
"""

import os
import struct
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Final

from google.protobuf.message import DecodeError

from swarmd.api.protos import etcd_pb2 as etcd
from swarmd.errors import UnavailableError
from swarmd.security.encryption import DecryptionError, RecordCipher
from swarmd.store.backend import Row
from swarmd.store.etcd import keys

_PAGE: Final = struct.Struct("=8xHHI")  # flags, elements, overflow pages
_META: Final = struct.Struct("=16xIII4xQ24xQ")  # magic, version, page size, root, transaction
_BRANCH: Final = struct.Struct("=8xQ")  # child page
_LEAF: Final = struct.Struct("=4xIII")  # offset from this element, key size, value size
_BUCKET: Final = struct.Struct("=Q8x")  # root page, or 0 if the only page follows
_FORMAT: Final = (0xED0CDAED, 2)
_BRANCH_FLAG: Final = 1


def read_rows(path: Path, kinds: Collection[str], cipher: RecordCipher) -> list[Row]:
    """Return the current rows of these kinds, or raise UnavailableError. This call blocks."""
    prefixes = tuple(keys.object_key(kind, "") for kind in kinds)
    try:
        with path.open("rb") as file:
            entries = map(etcd.KeyValue.FromString, _Tree(file.fileno()).values(b"key"))
            latest = {item.key: item.value for item in entries if item.key.startswith(prefixes)}
        # A deletion is an entry without a value.
        return [_decrypt(key, value, cipher) for key, value in latest.items() if value]
    except (OSError, ValueError, struct.error, DecodeError, DecryptionError) as error:
        raise UnavailableError(f"cannot read {path}: {error}") from error


def _decrypt(key: bytes, value: bytes, cipher: RecordCipher) -> Row:
    version, ciphertext = keys.unpack_value(value)
    row = Row(*keys.parse_object_key(key), version, None)
    return row._replace(data=cipher.decrypt(ciphertext, row.associated_data))


class _Tree:
    """The last transaction of a bbolt file."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._visited: set[int] = set()
        magic, version, self._page_size, *_ = _META.unpack(os.pread(descriptor, _META.size, 0))
        if (magic, version) != _FORMAT:
            raise ValueError("unknown file format")

    def values(self, bucket: bytes) -> Iterator[bytes]:
        """Yield a bucket's values in the order of their keys."""
        head = self._read_head()
        header = dict(self._walk(self._read_page(head[1]))).get(bucket, b"")
        (root,) = _BUCKET.unpack_from(header)
        for _, value in self._walk(self._read_page(root) if root else header[_BUCKET.size :]):
            yield value
        if self._read_head() != head:  # etcd may have reused a page
            raise ValueError("the file changed while it was read")

    def _read_head(self) -> tuple[int, int]:
        """Return the ID and the root page of the last transaction."""
        pages = (os.pread(self._descriptor, _META.size, start) for start in (0, self._page_size))
        return max((transaction, root) for *_, root, transaction in map(_META.unpack, pages))

    def _read_page(self, number: int) -> bytes:
        start, size = number * self._page_size, os.fstat(self._descriptor).st_size
        if number in self._visited or start >= size:
            raise ValueError(f"invalid reference to page {number}")
        self._visited.add(number)
        *_, overflow = _PAGE.unpack(os.pread(self._descriptor, _PAGE.size, start))
        return os.pread(self._descriptor, min(size, (1 + overflow) * self._page_size), start)

    def _walk(self, page: bytes) -> Iterator[tuple[bytes, bytes]]:
        flags, count, _ = _PAGE.unpack_from(page)
        for element in range(_PAGE.size, _PAGE.size + count * _LEAF.size, _LEAF.size):
            if flags & _BRANCH_FLAG:
                yield from self._walk(self._read_page(*_BRANCH.unpack_from(page, element)))
            else:
                offset, key_size, value_size = _LEAF.unpack_from(page, element)
                value = element + offset + key_size
                yield page[value - key_size : value], page[value : value + value_size]
