"""The code that creates the manager's components and connects them. It makes no decisions."""
