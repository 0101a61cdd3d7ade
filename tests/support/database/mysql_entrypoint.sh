# The entry point of the stand-in for `mysql:8.4`. It takes the official image's steps, but loads no time zones.
set -euo pipefail
shopt -s nullglob

if [[ $1 == -* ]]; then
  set -- mysqld "$@"
fi
if [[ $1 != mysqld ]]; then
  exec "$@"
fi

if ((EUID == 0)); then
  install -d -o 999 -g 999 /var/lib/mysql /var/lib/mysql-files /var/run/mysqld
  exec setpriv --reuid=999 --regid=999 --clear-groups bash "$0" "$@"
fi

if [[ ! -d /var/lib/mysql/mysql ]]; then
  "$@" --initialize-insecure
  # This server already answers on its socket, so a health check must use TCP.
  "$@" --daemonize --skip-networking
  mysql --user=root --execute="
    SET sql_log_bin = 0;
    ALTER USER root@localhost IDENTIFIED BY '$MYSQL_ROOT_PASSWORD';
    CREATE USER root IDENTIFIED BY '$MYSQL_ROOT_PASSWORD';
    GRANT ALL ON *.* TO root WITH GRANT OPTION"
  for script in /docker-entrypoint-initdb.d/*.sql; do
    MYSQL_PWD=$MYSQL_ROOT_PASSWORD mysql --user=root <"$script"
  done
  MYSQL_PWD=$MYSQL_ROOT_PASSWORD mysqladmin --user=root shutdown
fi
exec "$@"
