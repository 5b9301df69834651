# Save a dump of the database under the stack's name. If pg_dump fails, restic creates no snapshot.
exec restic backup --no-cache --host "${STACK:?}" --tag db --stdin-filename shop.sql --stdin-from-command pg_dump
