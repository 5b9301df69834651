"""Rules for the versions of a service: revisions, canaries, artifacts, secrets and configs."""
