# Starts, configures, checks and backs up the servers of postgres(). The first argument names a function.
# shellcheck shell=sh
set -eu

# Debian keeps the server's programs out of PATH.
for directory in /usr/lib/postgresql/*/bin; do PATH=$directory:$PATH; done

# These settings are meant for the application, and would break backups and checks.
export PGOPTIONS='-c idle_session_timeout=0 -c statement_timeout=0 -c default_transaction_read_only=off'

# Starts the only server. The arguments are its settings.
single() {
  prepare
  lineage=$(cat lineage 2>/dev/null || echo 0)
  if [ "$ICEFIELD_MEMBERSHIP" = joining ] || [ "$ICEFIELD_MEMBERSHIP" = member ] ||
    { [ -e cluster/membership.json ] && [ "$lineage" -ge "$ICEFIELD_LINEAGE" ]; }; then
    fail "this replica is one of three, and may lack writes: set replicas = 3"
  fi
  if [ -e cluster ]; then leave_cluster; fi
  initialize
  if [ "$lineage" -lt "$ICEFIELD_LINEAGE" ]; then
    echo "$ICEFIELD_LINEAGE" >lineage.new
    sync lineage.new
    mv lineage.new lineage
  fi
  # Clients must not connect before the password is set.
  postgres "$@" --listen_addresses= &
  server=$!
  trap 'kill -INT $server; wait $server; exit' INT
  until pg_isready --quiet; do
    kill -0 $server
    sleep 0.2
  done
  configure
  kill -INT $server
  wait $server
  exec postgres "$@" '--listen_addresses=*'
}

# Starts one of three servers.
member() {
  prepare
  command -v python3 >/dev/null || fail "three replicas need Patroni, etcd, Python and OpenSSL, which the image lacks"
  # As PID 1, this shell reaps PostgreSQL's orphans, and passes the stop signal on.
  python3 -u "$FILE_PATRONI_MEMBER_PY" &
  supervisor=$!
  trap 'kill $supervisor; wait $supervisor; exit' INT
  wait $supervisor
}

fail() {
  echo "$1" >&2
  exit 1
}

prepare() {
  [ -e /bin/sh ] || ln -s "$(command -v sh)" /bin/sh
  cd "$VOLUME_DATA"
  if [ -e backup_label ]; then adopt_backup; fi
  # Icefield has locked the volume, and in a new container the old PID means nothing.
  rm -f "$PGDATA/postmaster.pid"
}

# A restore puts the data at the top of the volume, where Patroni could not replace it. This resumes if it is interrupted.
adopt_backup() {
  forget_patroni .
  [ -d pgdata ] || mkdir -m 700 pgdata
  for entry in *; do
    case $entry in
      pgdata | backup_label) ;;
      *) mv "$entry" pgdata ;;
    esac
  done
  sync . pgdata
  mv backup_label pgdata
  sync . pgdata
}

# Turns the last of three servers into a single one. This resumes if it is interrupted.
leave_cluster() {
  forget_patroni "$PGDATA"
  # The slots of the former standbys would keep all WAL.
  rm -rf "$PGDATA/standby.signal" "$PGDATA"/pg_replslot/*
  sync "$PGDATA"
  rm -r cluster
}

forget_patroni() {
  rm -f "$1/patroni.dynamic.json" "$1"/*.conf.backup
  if [ -e "$1/postgresql.base.conf" ]; then mv "$1/postgresql.base.conf" "$1/postgresql.conf"; fi
}

# Creates an empty data directory atomically, if the database is new.
initialize() {
  if [ -e "$PGDATA" ]; then return; fi
  if [ "$ICEFIELD_MEMBERSHIP" != initial ] || [ -e "$VOLUME_DATA/lineage" ]; then
    fail "the data directory is missing: restore a backup, or release the volume to start empty"
  fi
  rm -rf "$PGDATA.new"
  initdb --pgdata="$PGDATA.new" --auth=reject --encoding=UTF8 --locale=C.UTF-8 --data-checksums --no-instructions
  mv "$PGDATA.new" "$PGDATA"
  sync "$VOLUME_DATA"
}

# Sets the passwords after each start, because the secrets may have changed, or the data may come from another service's backup.
configure() {
  passwords=$(cat "$FILE_PASSWORDS_JSON")
  APP_PASSWORDS=$passwords sql <<'SQL'
-- Standbys cannot connect before this has run.
SET synchronous_commit = local;
SET log_statement = none;
SET log_min_duration_statement = -1;
SET log_min_error_statement = panic;
\getenv name APP_DATABASE
\getenv passwords APP_PASSWORDS
\getenv cluster_password CLUSTER_PASSWORD
SELECT format('CREATE ROLE %I LOGIN', :'name') WHERE NOT EXISTS (SELECT FROM pg_roles WHERE rolname = :'name') \gexec
SELECT format('CREATE DATABASE %1$I OWNER %1$I', :'name') WHERE NOT EXISTS (SELECT FROM pg_database WHERE datname = :'name') \gexec
SELECT format('ALTER ROLE %I PASSWORD %L', :'name', :'passwords'::json -> -1 ->> 'value') \gexec
-- A role whose version is out of use stays, because it may have sessions.
SELECT
  CASE WHEN rolcanlogin IS NULL THEN format('CREATE ROLE %1$I IN ROLE %2$I; ALTER ROLE %1$I SET role = %2$I', rolname, :'name') END,
  format('ALTER ROLE %I %s PASSWORD %L', rolname, CASE WHEN value IS NULL THEN 'NOLOGIN' ELSE 'LOGIN' END, value)
FROM (SELECT :'name' || '_v' || version AS rolname, value FROM json_to_recordset(:'passwords') AS (version text, value text)) AS wanted
FULL JOIN (SELECT rolname::text, rolcanlogin FROM pg_roles WHERE rolname ~ ('^' || :'name' || '_v[0-9]+$')) AS present USING (rolname) \gexec
\if :{?cluster_password}
  ALTER ROLE postgres PASSWORD :'cluster_password';
\else
  ALTER ROLE postgres PASSWORD NULL;
\endif
SQL
  printf %s "$passwords" >/tmp/passwords.json
}

# Clients get a new password once the health check has passed with it.
update_passwords() {
  [ "$(cat "$FILE_PASSWORDS_JSON")" = "$(cat /tmp/passwords.json)" ] || configure
}

check() {
  # A failed health check is reported with its stderr.
  pg_isready --host 127.0.0.1 >&2
  commit local
  update_passwords
}

sql() {
  psql --no-psqlrc --quiet --tuples-only --no-align --set ON_ERROR_STOP=1 --dbname postgres "$@"
}

# Commits a few bytes of WAL. The argument is the value of synchronous_commit.
commit() {
  sql --command "SET synchronous_commit = $1; SET log_statement = none" --command "SELECT pg_logical_emit_message(true, 'icefield', '')"
}

checkpoint() {
  sql --command CHECKPOINT
}

check_settings() {
  postgres -C port -D /tmp --config_file=/dev/null "$@"
}

# Prints "t" if the server $1 no longer has the WAL at the byte position $2.
lacks_wal() {
  PGPASSWORD=$CLUSTER_PASSWORD sql --host "$1" --command \
    "SELECT substr(pg_walfile_name('0/0'::pg_lsn + $2), 9) < min(substr(name, 9)) FROM pg_ls_waldir() WHERE length(name) = 24"
}

# Writes a base backup with its WAL to stdout, as a tar archive.
backup() {
  if [ -n "${CLUSTER_PASSWORD:-}" ]; then
    # This replica may be a standby that lacks acknowledged writes.
    export PGHOST="$ICEFIELD_SERVICE" PGPASSWORD="$CLUSTER_PASSWORD" PGTARGETSESSIONATTRS=primary PGCONNECT_TIMEOUT=10
  fi
  # The WAL is fetched last. Until then, a temporary slot of the enclosing session keeps it from being recycled.
  # Keepalives free the slot for the next backup if this machine dies.
  exec 3>&1
  result=$(sql --output /dev/null \
    --command 'SET tcp_keepalives_idle = 30; SET tcp_keepalives_interval = 10' \
    --command "SELECT pg_create_physical_replication_slot('icefield_backup', true, true)" \
    --command '\! pg_basebackup --pgdata=- --format=tar --wal-method=fetch --checkpoint=fast --no-manifest >&3 && echo complete')
  [ "$result" = complete ]
}

"$@"
