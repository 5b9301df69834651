"""Take a server out of the cluster, for `swarmctl node retire`.

Like a roll, whose lock and position it shares, a retirement runs in the client. Each step acts only
on what is left, so a rerun resumes it.
"""
