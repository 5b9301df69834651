"""Read the versions of services."""

from swarmd import api


def services(node, prefix):
    request = api.ListServicesRequest(filters={"name_prefixes": [prefix]})
    return {
        item.spec.annotations.name: item for item in node.call("ListServices", request).services
    }


def versions(node, service_id):
    return sorted(
        task.spec.container.env[-1]
        for task in node.tasks(service_id)
        if task.id in node.running(service_id)
    )
