"""Alerts about services, jobs, updates and nodes.

`detection` derives observations from the store, and `grouping` decides which of them become alerts.
`monitor` stores both the decision and the alert in one transaction, and `delivery` deletes an alert
only after its target has accepted it. A new leader therefore loses no alert, but may repeat the one
that was being sent. Without a target, only the settings are watched. `formats` turns an alert into
the request for a receiver, and `targets` sends it.
"""
