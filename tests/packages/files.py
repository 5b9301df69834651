"""The files that deploy/build writes."""

import subprocess
import tarfile


def test_checksums_cover_every_file(files):
    command = ["sha256sum", "--check", "SHA256SUMS"]
    output = subprocess.check_output(command, cwd=files.wheel.parent, text=True)
    assert {f"{path.name}: OK" for path in files} <= set(output.splitlines())


def test_lintian_reports_no_errors_or_warnings(files):
    subprocess.run(["lintian", "--fail-on", "error,warning", files.package], check=True)


def test_only_root_can_change_the_files_of_the_bundle(files):
    with tarfile.open(files.bundle) as bundle:
        modes = {(entry.uid, entry.mode) for entry in bundle if not entry.issym()}
    assert modes == {(0, 0o644), (0, 0o755)}
