"""The code that creates the agent's parts, connects them, and stops them in order."""
