"""Client code shared by the commands: manager connections, object lookup and registry access." """

import os

# gRPC's fork handlers can crash a child that changes its user before exec, such as Git under sudo.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
