"""Client code shared by the commands: manager connections, object lookup and registry access." """
