"""Conversion of systemd's file system protections. tests/vm compares them with systemd itself."""

import pytest

from swarmd import api
from swarmd.rules.settings import options

HOMES = "-/home,-/root,-/run/user"


@pytest.fixture
def convert(workspace):
    """Convert a unit whose directives are separated by semicolons."""

    def run(directives: str, *flags: str):
        path = "lib/systemd/system/web.service"
        workspace.write({path: "[Service]\nExecStart=true\n" + directives.replace("; ", "\n")})
        return workspace.convert("systemd", "--no-pin", *flags, workspace.root / path)

    return run


def settings(result) -> set[str]:
    container = result.container()
    found = {
        f"{key.removeprefix('swarmd.')}={value}"
        for key, value in container.labels.items()
        if key.startswith("swarmd.")
    }
    for mount in container.mounts:
        found.add(f"{mount.source or 'tmpfs'}:{mount.target}{':ro' * mount.readonly}")
    if container.read_only:
        found.add("read-only")
    return found - {"stopasgroup=true"}


@pytest.mark.parametrize(
    ("directives", "expected"),
    [
        ("ProtectSystem=true", {"read-only-path=-/boot,-/efi,-/usr"}),
        ("ProtectSystem=full; ReadWritePaths=/etc", {"read-only-path=-/boot,-/efi,-/etc,-/usr"}),
        ("ProtectSystem=strict", {"read-only", f"writable-path={HOMES}"}),
        ("ProtectSystem=strict; ProtectHome=yes", {"read-only", f"hidden-path={HOMES}"}),
        ("ProtectSystem=strict; ProtectSystem=no; ReadWritePaths=/srv", set()),
        ("ProtectHome=read-only", {f"read-only-path={HOMES}"}),
        (
            "ProtectHome=tmpfs; BindPaths=/home/a",
            {"tmpfs:/home:ro", "tmpfs:/root:ro", "tmpfs:/run/user:ro", "/home/a:/home/a"},
        ),
        ("PrivateTmp=yes; ReadWritePaths=/tmp", {"private-tmp=true"}),
        (
            "PrivateDevices=on; ReadOnlyPaths=/dev/shm",
            {"private-devices=true", "read-only-path=/dev/shm"},
        ),
        ("ProtectControlGroups=yes", {"read-only-path=-/sys/fs/cgroup"}),
        (
            "ReadOnlyPaths=/; ReadWriteDirectories=-+%S/%p/",
            {"read-only-path=/", "writable-path=-/var/lib/web"},
        ),
        ("ReadOnlyPaths=/a; ReadOnlyDirectories=; ReadOnlyPaths=-/b /b", {"read-only-path=/b"}),
        (r'InaccessiblePaths="/a b" /c\ d //$e/./f', {"hidden-path=/$e/f,/a b,/c d"}),
        ("InaccessiblePaths=/a /a/b; ReadOnlyPaths=/ab", {"hidden-path=/a", "read-only-path=/ab"}),
        ("ReadOnlyPaths=/a,b; ReadWritePaths=/a,b/c", {"/a,b:/a,b:ro", "/a,b/c:/a,b/c"}),
        ("BindPaths=/a; BindReadOnlyPaths=; BindReadOnlyPaths=/{{:/c:rbind", {"/{{:/c:ro"}),
        ("BindPaths=/a:/b; InaccessiblePaths=/b/c", {"/a:/b", "hidden-path=/b/c"}),
        ("BindPaths=/a:/b; ReadOnlyPaths=/b", {"/a:/b:ro"}),
        ("TemporaryFileSystem=/a:ro; BindPaths=-/a/b", {"tmpfs:/a:ro", "writable-path=-/a/b"}),
        (
            "StateDirectory=a/ b/c; StateDirectoryMode=700",
            {"state-directory=a,b/c", "state-directory-mode=0700"},
        ),
        ("LogsDirectory=%p; CacheDirectory=a", {"logs-directory=web", "cache-directory=a"}),
    ],
)
def test_directives_are_converted(convert, directives, expected):
    result = convert(directives)
    assert (settings(result), result.warnings) == (expected, [])


@pytest.mark.parametrize(
    ("protection", "exception"),
    [
        ("ProtectHome=yes", "ReadWritePaths=/home/a"),
        ("ProtectHome=yes", "BindPaths=/home/a"),
        ("ProtectHome=tmpfs", "ReadOnlyPaths=-/home/a"),
        ("PrivateTmp=yes", "ReadWritePaths=-/var/tmp/a"),
        ("PrivateDevices=yes", "ReadWritePaths=-/dev/sda"),
        ("InaccessiblePaths=/run/a", "ReadOnlyPaths=/var/run/a/b"),
    ],
)
def test_path_below_a_hidden_directory_is_not_exposed(convert, protection, exception):
    result = convert(f"{protection}; {exception}")
    assert settings(result) == settings(convert(protection))
    (warning,) = result.warnings
    assert f":4: web: {exception.partition('=')[0]} has no effect" in warning


@pytest.mark.parametrize(
    ("directives", "text"),
    [
        ("InaccessiblePaths=/a,b", "has a comma"),
        ("ReadOnlyPaths=-/a,b", "has a comma"),
        ("ReadOnlyPaths=a", "not a plain absolute path"),
        ("ReadOnlyPaths=/a/../b", "not a plain absolute path"),
        ("TemporaryFileSystem=/:ro", "root directory"),
        ("TemporaryFileSystem=/a:size=10%%", "without the option 'size=10%'"),
        ("TemporaryFileSystem=/a:mode=000", "without the option 'mode=000'"),
        ("BindPaths=-/a:/b", "requires /a to exist"),
        ("BindPaths=/a:/b:norbind", "without the option 'norbind'"),
        ("PrivateTmp=yes; ReadOnlyPaths=/tmp", "stays writable"),
        ("InaccessiblePaths=/var; StateDirectory=a", "/var/lib/a stays accessible"),
        ("StateDirectory=a:b", "without the symlink"),
        ("StateDirectory=../a", "not a plain relative path"),
        ("ProtectHome=yes; [Unit]; ConditionPathExists=/home/a", "hide this path"),
        ("PrivateTmp=yes; ExecStartPre=+true", "user and protections"),
    ],
)
def test_difference_is_reported(convert, directives, text):
    result = convert(directives)
    (warning,) = result.warnings
    assert text in warning
    assert result.spec


def test_invalid_value_is_an_error(convert):
    with pytest.raises(ValueError, match=r":3: ProtectSystem: .*use no, yes, full, strict"):
        convert("ProtectSystem=stric")


def test_drop_in_extends_a_list(convert, workspace):
    workspace.write({"etc/systemd/system/web.service.d/a.conf": "[Service]\nReadOnlyPaths=/b"})
    assert settings(convert("ReadOnlyPaths=/a")) == {"read-only-path=/a,/b"}


def test_tmpfs_has_the_defaults_of_systemd(convert):
    mounts = convert("TemporaryFileSystem=/a /b:noexec,nodev,mode=0700,size=1M").container().mounts
    assert [mount.tmpfs_options for mount in mounts] == [
        api.Mount.TmpfsOptions(mode=0o755, options="exec"),
        api.Mount.TmpfsOptions(mode=0o700, options="noexec", size_bytes=1 << 20),
    ]


def test_dynamic_user_keeps_its_implied_protections(convert):
    expected = {"read-only", f"read-only-path={HOMES}", "private-tmp=true"}
    assert settings(convert("DynamicUser=yes; ProtectSystem=full; PrivateTmp=no")) == expected


@pytest.mark.parametrize(("user", "expected"), [("root", False), ("web", True)])
def test_private_devices_implies_no_new_privileges_except_for_root(convert, user, expected):
    container = convert(f"PrivateDevices=yes; User={user}").container()
    assert container.privileges.no_new_privileges == expected


@pytest.mark.parametrize(("kind", "expected"), [("State", True), ("Cache", False)])
def test_service_with_state_stays_on_its_node(convert, kind, expected):
    assert options.of_service(convert(f"{kind}Directory=a").spec).pin == expected


def test_directory_of_a_user_unit_stays_writable_but_is_not_created(convert):
    result = convert("ProtectHome=read-only; CacheDirectory=a", "--run-as=root")
    assert settings(result) == {f"read-only-path={HOMES}", "writable-path=-/root/.cache/a"}
    assert result.container().env == ["CACHE_DIRECTORY=/root/.cache/a"]
    assert "CacheDirectory is not created" in result.warnings[0]
