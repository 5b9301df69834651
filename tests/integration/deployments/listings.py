"""Run swarmctl and read the versions of services."""

from swarmd import api


def ctl(node, command, status=0):
    result = node.ctl(*command.split())
    assert status == result.returncode, result.stdout + result.stderr
    return result


def services(node, prefix):
    request = api.ListServicesRequest(filters={"name_prefixes": [prefix]})
    return {
        item.spec.annotations.name: item for item in node.call("ListServices", request).services
    }


def versions(node, service_id):
    return sorted(
        task.spec.container.env[0]
        for task in node.tasks(service_id)
        if task.id in node.running(service_id)
    )
