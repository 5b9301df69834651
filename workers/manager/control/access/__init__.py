"""Roles: the grants, and the rules for callers who are not admins."""
