# Save a dump of the database. If pg_dump fails, restic creates no snapshot.
exec restic backup --no-cache --host shop --tag db --stdin-filename shop.sql --stdin-from-command pg_dump
