"""How a node starts at boot without the system unit: a user unit, cron or another supervisord."""
