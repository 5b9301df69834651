"""Conversion between SwarmKit's protobuf messages and the JSON of the Docker Engine API.

Each object type is described once, as a table of fields (see `tables`). The same table is used to
parse requests, to build API responses, which omit unset fields as Docker does, and to build the
full form that swarmctl uses for templates and JSON output.

Invalid requests produce Docker's own error messages, because clients match on them.
"""
