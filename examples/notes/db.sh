# Starts PostgreSQL on the volume "data", which is empty the first time.
set -e
# Debian and Ubuntu keep the server's programs out of PATH.
for directory in /usr/lib/postgresql/*/bin; do PATH=$directory:$PATH; done
if [ ! -e "$VOLUME_DATA/PG_VERSION" ]; then
    initdb --pgdata="$VOLUME_DATA" --username=app --pwfile="$FILE_PASSWORD" --auth=scram-sha-256
    echo "host all all all scram-sha-256" >> "$VOLUME_DATA/pg_hba.conf"
    sync "$VOLUME_DATA/pg_hba.conf"
else
    # The secret may have changed since then.
    printf "ALTER USER app PASSWORD '%s'\n" "$(sed "s/'/''/g" "$FILE_PASSWORD")" |
        postgres --single -D "$VOLUME_DATA" postgres > /dev/null
fi
exec postgres -D "$VOLUME_DATA" -h "$ICEFIELD_ADDRESS" -p "$PORT_SQL" -c unix_socket_directories=
