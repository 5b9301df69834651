"""Placement rules shared by the scheduler, the orchestrators and the enforcers."""
