"""Listings show the address that a port is published on."""

from swarmd import api
from swarmd.ctl.views.rows import format_task_ports


def test_port_shows_its_bind_address():
    task = api.Task(service_annotations={"labels": {"swarmd.listen": "8002/tcp=127.0.0.1"}})
    for port in (8002, 8003):
        task.status.port_status.ports.add(published_port=port, target_port=80)
    assert "127.0.0.1:8002->80/tcp,*:8003->80/tcp" == format_task_ports(task)
