"""Commands that deploy and manage the objects of a Compose file as one unit."""
