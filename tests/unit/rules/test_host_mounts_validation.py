"""The mounts that a host process can use."""

import pytest

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.rules.runtime import host_mounts


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"type": "VOLUME"}, "use a bind mount or --data-directory"),
        ({"source": "app"}, 'the source "app" is not an absolute path'),
        ({"target": "//."}, "other than /"),
        ({"target": "/a\0"}, "absolute path"),
        ({"bind_options": {"propagation": "RSHARED"}}, "shared"),
        ({"bind_options": {"nonrecursive": True}}, "recursive"),
        ({"type": "TMPFS", "tmpfs_options": {"options": "suid"}}, "unsupported tmpfs option suid"),
        ({"type": "TMPFS", "tmpfs_options": {"options": '[["uid", "1,dev"]]'}}, "unsupported"),
    ],
)
def test_unsupported_mount_is_rejected(fields, message):
    with pytest.raises(InvalidArgumentError, match=message):
        host_mounts.check(api.Mount(**{"source": "/srv", "target": "/app"} | fields))


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, ("", False)),
        ({"options": '[["exec"], ["uid", "5"]]', "size_bytes": 9}, ("uid=5,size=9", True)),
        ({"options": '[["gid", "5"], ["nr_inodes", "9"]]'}, ("gid=5,nr_inodes=9", False)),
        ({"mode": 1 << 20 | 0o777}, ("mode=1777", False)),
    ],
)
def test_tmpfs_settings(options, expected):
    mount = api.Mount(type="TMPFS", target="/a", tmpfs_options=options)
    host_mounts.check(mount)
    assert expected == host_mounts.tmpfs_settings(mount)
