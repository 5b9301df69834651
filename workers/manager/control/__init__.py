"""The control API, with one handler per method of docker.swarmkit.v1.Control.

A handler validates the request, updates the store and responds. It does not wait for the change to
take effect: other components act on the store, and clients can watch it.

Checks that only need the request run first. Checks that need other objects run inside the
transaction. Clients depend on the order, status codes and messages of the checks, so these match
SwarmKit's, apart from the documented differences.

Objects from the store are shared, so responses are copied before they are redacted. Secret data and
cluster keys are never returned.
"""
