# Start php-fpm, and nginx as soon as php-fpm listens.
set -eu
mkdir -p "$DATA_DIRECTORY/uploads" "$DATA_DIRECTORY/sessions" "$DATA_DIRECTORY/tmp"
ln -s "$DATA_DIRECTORY" /tmp/data  # a fixed path, for the configuration files and for links

{
  until [ -S /tmp/php.sock ]; do sleep 0.1; done
  /usr/sbin/nginx -e stderr -p . -c nginx.conf -g 'daemon off;' || kill $$
} &
exec /usr/sbin/php-fpm[0-9]* --nodaemonize --force-stderr --fpm-config fpm.conf
