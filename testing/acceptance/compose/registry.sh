# Starts a registry on port 5000, with images made of the machine's own programs.
# Arguments: the images to build, out of busybox, socat, nginx and postgres.
# shellcheck shell=sh

# Adds programs or modules to the image, with their libraries.
add_programs() {
  { printf '%s\n' "$@"; ldd "$@" | awk '/\(0x/ && $(NF - 1) ~ /^\// { print $(NF - 1) }'; } | sort -u | xargs cp -L --parents -t .
}

# Pushes the working directory as the image $1. Further arguments are for `podman import`.
push() {
  name=library/$1
  shift
  tar -c . | podman import --quiet --change 'ENV PATH=/bin:/usr/bin:/usr/sbin' "$@" - "$name"
  podman push --quiet --tls-verify=false "$name" "127.0.0.1:5000/$name"
}

build_busybox() {
  push busybox --change 'CMD ["sh"]'
}

build_socat() {
  add_programs /usr/bin/socat
  push socat --change 'ENTRYPOINT ["socat"]'
}

build_nginx() {
  add_programs /usr/sbin/nginx
  mkdir -p etc/nginx/conf.d usr/share/nginx/html var/lib/nginx var/log/nginx
  echo welcome >usr/share/nginx/html/index.html
  echo 'daemon off; user www; error_log stderr; events {} http { include conf.d/*.conf; }' >etc/nginx/nginx.conf
  echo 'server { listen 80; root /usr/share/nginx/html; }' >etc/nginx/conf.d/default.conf
  push nginx --change 'CMD ["nginx"]' --change 'EXPOSE 80'
}

# Like the official image, it starts as root, and keeps its data in a VOLUME.
build_postgres() {
  home=$(printf '%s\n' /usr/lib/postgresql/* | tail -1)
  add_programs "$home/bin/postgres" "$home/bin/initdb" "$home/bin/psql" "$home/lib/plpgsql.so" "$home/lib/dict_snowball.so"
  cp -r --parents /usr/share/postgresql .
  mkdir -p usr/share/zoneinfo var/lib/postgresql/data
  ln -s "$home/bin/psql" bin
  cat >bin/start <<END
#!/bin/sh -e
if [ "\$(id -u)" = 0 ]; then
  mkdir -p /var/run/postgresql
  chown postgres "\$PGDATA" /var/run/postgresql
  chmod 700 "\$PGDATA"
  exec su postgres -c 'exec /bin/start'
fi
if [ ! -e "\$PGDATA/PG_VERSION" ]; then
  $home/bin/initdb --no-sync --auth trust
  echo 'host all all all trust' >>"\$PGDATA/pg_hba.conf"
fi
exec $home/bin/postgres -h '*'
END
  chmod +x bin/start
  push postgres --change 'CMD ["start"]' --change 'EXPOSE 5432' --change 'STOPSIGNAL SIGINT' \
    --change 'ENV PGDATA=/var/lib/postgresql/data' --change 'VOLUME /var/lib/postgresql/data'
}

echo '{version: "0.1", storage: {filesystem: {rootdirectory: /root/registry}}, http: {addr: ":5000"}}' >/root/registry.yml
systemd-run --quiet docker-registry serve /root/registry.yml
curl --silent --fail --retry 60 --retry-delay 1 --retry-connrefused 127.0.0.1:5000/v2/

umask 022
for image; do
  mkdir "/root/$image"
  cd "/root/$image" || exit
  mkdir bin etc run
  mkdir -m 1777 tmp
  cp /bin/busybox bin
  chroot . /bin/busybox --install -s /bin
  printf '%s\n' root:x:0:0::/:/bin/sh www:x:101:101::/:/bin/sh postgres:x:999:999::/:/bin/sh >etc/passwd
  printf '%s\n' root:x:0: www:x:101: postgres:x:999: >etc/group
  "build_$image"
done
