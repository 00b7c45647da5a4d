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
  become_single
  if [ -e "$PGDATA" ] && ! has_own_version; then upgrade "$@"; fi
  rm -f upgrade.failed.*
  initialize
  raise_lineage "$ICEFIELD_LINEAGE"
  # Clients must not connect before the password is set.
  privately configure "$@"
  exec postgres "$@" '--listen_addresses=*'
}

# Runs the function $1 beside a server that clients cannot reach. The other arguments are its settings.
privately() {
  work=$1
  shift
  postgres "$@" --listen_addresses= &
  server=$!
  trap 'kill -INT $server; wait $server; exit 1' INT
  until pg_isready --quiet; do
    kill -0 $server
    sleep 0.2
  done
  # Unlike a command in the foreground, `wait` lets the trap run.
  $work &
  wait $!
  kill -INT $server
  wait $server
}

# Starts one of three servers.
member() {
  prepare
  if [ -e "$PGDATA" ] && ! has_own_version; then fail_on_version; fi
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
  if [ -e pgdata.upgraded ]; then adopt_upgrade; fi
  # Icefield has locked the volume, and in a new container the old PID means nothing.
  rm -rf "$PGDATA/postmaster.pid" pgdata.new
  if [ ! -e wal ]; then
    mkdir -p wal.new
    touch wal.new/unclaimed
    mv wal.new wal
  fi
  if has_own_version; then
    rm -f upgrade.sql upgrade.sql.new
    replay
  fi
}

has_own_version() {
  own=$(postgres --version)
  own=${own#*) }
  [ "$(cat "$PGDATA/PG_VERSION" 2>/dev/null)" = "${own%%[!0-9]*}" ]
}

fail_on_version() {
  fail "the data is of PostgreSQL $(cat "$PGDATA/PG_VERSION"), and this is $(postgres --version): use an image of that version, or name it in upgrade_from"
}

lineage() {
  cat "$VOLUME_DATA/lineage" 2>/dev/null || echo 0
}

raise_lineage() {
  if [ "$(lineage)" -ge "$1" ]; then return; fi
  echo "$1" >lineage.new
  sync lineage.new
  mv lineage.new lineage
  sync .
}

become_single() {
  if [ "$ICEFIELD_MEMBERSHIP" = joining ] || [ "$ICEFIELD_MEMBERSHIP" = member ] ||
    { [ -e cluster/membership.json ] && [ "$(lineage)" -ge "$ICEFIELD_LINEAGE" ]; }; then
    fail "this replica is one of three, and may lack writes: set replicas = 3"
  fi
  if [ -e cluster ]; then leave_cluster; fi
}

# Replays the WAL that a point-in-time restore has added. PostgreSQL deletes recovery.signal when it is done.
replay() {
  if [ -e "$PGDATA/recovery.signal" ]; then
    read -r timeline time <"$PGDATA/replay/target"
    # The files are linked, so they must not be recycled.
    postgres --single '--restore_command=ln replay/%f %p' --wal_recycle=off --archive_mode=off --hot_standby=off \
      --recovery_target_timeline="$timeline" --recovery_target_time="$time" --recovery_target_action=promote postgres </dev/null >/dev/null
  fi
  rm -rf "$PGDATA/replay"
}

# The first half of an upgrade, which runs in the old image. The arguments are the settings.
dump_old_version() {
  prepare
  has_own_version || return 0
  # Each further attempt would take as long, and delay the rollback.
  if [ -e "upgrade.failed.$ICEFIELD_REVISION" ]; then fail "the upgrade has failed: $(tail -n 3 "upgrade.failed.$ICEFIELD_REVISION" | tr '\n' ' ')"; fi
  become_single
  privately dump_all "$@" --archive_mode=off
  mv upgrade.sql.new upgrade.sql
}

dump_all() {
  pg_dumpall --quote-all-identifiers --no-sync --file=upgrade.sql.new
  sync upgrade.sql.new
}

# The second half. The old data is not changed, so the previous revision can go on with it if this fails.
upgrade() {
  [ -e upgrade.sql ] || fail_on_version
  echo "upgrading from PostgreSQL $(cat "$PGDATA/PG_VERSION")"
  create_data
  cp "$PGDATA/postgresql.auto.conf" pgdata.new
  privately load_all "$@" -D pgdata.new --archive_mode=off
  # The new data has another WAL.
  raise_lineage "$(date +%s)000"
  mv pgdata.new pgdata.upgraded
  adopt_upgrade
}

load_all() {
  {
    # initdb has created this role.
    while IFS= read -r line && [ "$line" != 'CREATE ROLE "postgres";' ]; do printf '%s\n' "$line"; done
    cat
  } <upgrade.sql | sql --output /dev/null 2>/tmp/errors || {
    cp /tmp/errors "upgrade.failed.$ICEFIELD_REVISION"
    fail "$(cat /tmp/errors)"
  }
  vacuumdb --all --analyze-only --quiet
}

# This resumes if it is interrupted.
adopt_upgrade() {
  sync .
  if [ -e pgdata ]; then mv pgdata "pgdata-$(cat pgdata/PG_VERSION)"; fi
  mv pgdata.upgraded pgdata
  rm -f upgrade.sql
  sync .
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
  create_data
  mv "$PGDATA.new" "$PGDATA"
  sync "$VOLUME_DATA"
}

create_data() {
  rm -rf "$PGDATA.new"
  initdb --pgdata="$PGDATA.new" --auth=reject --encoding=UTF8 --locale=C.UTF-8 --data-checksums --no-instructions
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
  LABEL="lineage $(lineage)"
  export LABEL
  # shellcheck disable=SC2016
  result=$(sql --output /dev/null \
    --command 'SET tcp_keepalives_idle = 30; SET tcp_keepalives_interval = 10' \
    --command "SELECT pg_create_physical_replication_slot('icefield_backup', true, true)" \
    --command '\! pg_basebackup --pgdata=- --format=tar --wal-method=fetch --checkpoint=fast --no-manifest --label="$LABEL" >&3 && echo complete')
  [ "$result" = complete ]
}

# Leaves the WAL file $1 for the agent to upload. If this failed, PostgreSQL would keep all WAL and fill the disk. So it drops the file.
archive() {
  spool=$VOLUME_DATA/wal
  case $1 in *.backup | *.partial) return ;; esac
  if [ -e "$spool/unclaimed" ]; then return; fi
  copy=$spool/$(lineage)-${1##*/}@$(last_commit "$1")
  if has_space && { cp --sparse=always "$1" "$spool/new" 2>/dev/null || cp "$1" "$spool/new"; } && sync "$spool/new" && mv "$spool/new" "$copy"; then
    sync "$spool"
  else
    echo "dropped $1, because too much WAL waits for the backup target" >&2
    rm -f "$spool/new"
    touch "$spool/dropped" || true
  fi
}

# Succeeds if the waiting WAL, with another segment, would take at most a quarter as much space as is free.
has_space() {
  # shellcheck disable=SC2046
  set -- $(du -sk "$spool" 2>/dev/null | cut -f1) $(stat -f -c '%a %S' "$spool")
  [ $((($1 + 16384) * 4)) -le $(($2 * $3 / 1024)) ]
}

# Prints the time of the last commit in the segment $1, if it has one.
last_commit() {
  TZ=UTC pg_waldump --rmgr=Transaction "$1" 2>/dev/null | tail -n 100 | {
    last=
    while read -r line; do
      case $line in *' desc: COMMIT 2'*) last=${line#* desc: COMMIT } ;; esac
    done
    last=${last%% UTC*}
    [ -z "$last" ] || echo "${last% *}T${last#* }Z"
  }
}

"$@"
