"""What deployments report about data, and how it follows a rename."""

import json
import os

import pytest

from tests.integration.data.cluster import ctl, directory, listed, wait_starts
from tests.support.host.ports import free_port
from tests.support.manual.advice import follow
from tests.support.nodes.cluster import RealNode

JOB = {"mode": "replicated-job"}


@pytest.fixture(scope="module")
def one():
    with RealNode("--hostname=one") as node:
        node.run()
        yield node


def program(word, deploy=None, **options):
    script = f'echo {word} >> "$$DATA_DIRECTORY/starts"' + "; exec sleep 999" * (deploy != JOB)
    return {
        "image": "host",
        "network_mode": "host",
        "command": ["sh", "-c", script],
        "deploy": deploy or {"update_config": {"monitor": "1ms"}},
        "x-swarmd": options or {"data_directory": True},
    }


def deploy(node, stack, *flags, status=0, **services):
    (path := node.root / "stack.yml").write_text(json.dumps({"services": services}))
    result = node.ctl("stack", "deploy", "-c", str(path), "--timeout=40", *flags, stack)
    assert result.returncode == status, result.stdout + result.stderr
    return result.stdout + result.stderr


def test_renamed_service_gets_its_data_and_a_rollback_does_not_start_empty(one):
    for flags in (["--dry-run"], []):
        assert "empty data directory a_db.1" in deploy(one, "a", *flags, db=program("a"))
    for flags in (["--dry-run"], ["--dry-run", "--prune"], [], ["--prune"]):
        error = deploy(one, "a", *flags, status=1, mysql=program("b"))
        assert "swarmctl data rename a_db.1 a_mysql.1" in error

    follow(one, error, "swarmctl data rename")
    assert "data directory" not in deploy(one, "a", "--prune", mysql=program("b"))
    wait_starts(one, "a_mysql", "a", "b")
    assert listed(one, "a_db") == {}

    processes, refusal = one.running(), one.ctl("stack", "rollback", "a")
    assert (1, processes) == (refusal.returncode, one.running())
    follow(one, refusal.stderr, "swarmctl data rename")
    ctl(one, "stack", "rollback", "a")
    wait_starts(one, "a_db", "a", "b", "a")

    output = deploy(one, "a", "--prune", "--empty-data", mysql=program("b"))
    assert "a_db.1 stays behind on one" in output
    wait_starts(one, "a_mysql", "b")
    ctl(one, "stack", "rm", "--delete-data", "a")
    assert "a_" not in ctl(one, "data", "ls")
    assert not directory(one, "a_db").parent.exists()


def test_renamed_stack_is_stopped_but_a_preview_or_another_program_is_not(one):
    deploy(one, "pr-1", db=program("c"))
    assert "does not get the data of pr-1_db.1" in deploy(
        one, "staging", "--dry-run", db=program("c")
    )
    ctl(one, "stack", "rm", "--detach=false", "pr-1")

    deploy(one, "pr-2", "--dry-run", db=program("c"))
    deploy(one, "wiki", "--dry-run", db=program("d"))
    follow(one, deploy(one, "store", status=1, db=program("c")), "swarmctl data rename")
    deploy(one, "store", db=program("c"))

    wait_starts(one, "store_db", "c", "c")


def test_named_data_takes_over_a_directory_and_survives_a_rename(one):
    deploy(one, "n", db=program("e"))
    renamed = program("e", data_name="db")

    assert "add --prune" in deploy(one, "n", status=1, pg=renamed)
    assert "data directory" not in deploy(one, "n", "--prune", pg=renamed)
    deploy(one, "n", pg=renamed, dump=program("dump", JOB, data_from="pg"))

    wait_starts(one, "n_db", "e", "e", "dump")
    assert listed(one, "n_db") == {"one": "current"}


def test_migration_with_data_from_runs_in_the_first_deployment(one):
    web = program("web") | {"depends_on": {"job": {"condition": "service_completed_successfully"}}}

    deploy(one, "m", web=web, job=program("job", JOB, data_from="web"))

    wait_starts(one, "m_web", "job", "web")


def test_scaling_behind_one_port_names_the_directories(one):
    web = program("f", data_directory=True, socket=f"127.0.0.1:{free_port()}")
    deploy(one, "s", web=web)

    assert "s_web.2 will serve the same port" in one.ctl("service", "scale", "s_web=2").stderr
    assert "s_web.2 stays behind on one" in deploy(one, "s", "--dry-run", web=web)
    assert "s_web.2 are kept, but no longer" in one.ctl("service", "scale", "s_web=1").stderr


@pytest.mark.skipif(os.getuid() != 0, reason="requires root")
def test_job_runs_as_the_owner_of_the_data_that_it_follows(one):
    def job(name, **keys):
        command = ["sh", "-c", f'touch "$$DATA_DIRECTORY/{name}"']
        return program(name, JOB, data_from="db") | {"command": command, **keys}

    one.root.chmod(0o711)
    db = program("a") | {"user": "nobody"}
    deploy(one, "u", db=db, plain=job("plain"), own=job("own", user="root"))
    flags = ("--name=u-flags", "--mode=replicated-job", "--data-from=u_db")
    ctl(one, "service", "create", *flags, "host", "sh", "-c", 'touch "$DATA_DIRECTORY/flags"')
    owners = {path.name: path.owner() for path in directory(one, "u_db").iterdir()}
    assert {"starts": "nobody", "plain": "nobody", "flags": "nobody", "own": "root"} == owners
    ctl(one, "service", "rm", "u-flags")
    ctl(one, "stack", "rm", "--delete-data", "u")
