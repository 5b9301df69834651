"""The Docker Engine API.

Swarm endpoints are translated to calls to the local manager. Other endpoints, such as those for
containers and images, are proxied to the host's Docker Engine if there is one.

To add an endpoint, write a handler and list it in its module's ROUTES:

    async def inspect(call: Call) -> Response:
        service = await (await call.cluster()).find("service", call.params["id"])
        return json_response(to_json(SERVICE, service))

    ROUTES = (Route("GET", "/services/{id}", inspect),)

- `swarm_routes` collects the ROUTES of all modules. It is loaded lazily so that /_ping responds
  quickly, and modules that load before it must not import gRPC.
- Classify the route in `access`. Otherwise, only admins can use it on a user socket.
- A SwarmError, gRPC error or HttpError becomes Docker's {"message": ...} error response.
- If the response body is an async generator, each chunk is sent immediately, and the generator is
  closed when the client disconnects. Do anything that can fail before returning the response.
"""
