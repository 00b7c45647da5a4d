# Writes a layer for a BusyBox image to stdout, made of this machine's packages. Arguments: some of postgres, postgres17, patroni, valkey, weed and gitea.
# It assembles the layer in the working directory.
# shellcheck shell=sh

# Adds programs or modules, with their libraries.
add_programs() {
  { printf '%s\n' "$@"; ldd "$@" | grep '(0x' | grep -o '/[^ ]*'; } | sort -u | xargs cp -L --parents -t .
}

add_postgres() {
  home=$(printf '%s\n' /usr/lib/postgresql/* | tail -1)
  add_programs "$home"/bin/* "$home/lib/amcheck.so" "$home/lib/dict_snowball.so" "$home/lib/libpqwalreceiver.so" "$home/lib/plpgsql.so" \
    "$home/lib/tcn.so"
  cp -r --parents /usr/share/postgresql /usr/lib/locale/C.utf8 .
  mkdir -p usr/share/zoneinfo usr/bin
  ln -s "$home/bin/psql" usr/bin/psql
}

add_postgres17() {
  home=$(realpath "$TOOLS/postgres")
  add_programs "$home"/bin/initdb "$home"/bin/pg_* "$home"/bin/postgres "$home"/bin/psql "$home"/bin/vacuumdb \
    "$home/lib/amcheck.so" "$home/lib/dict_snowball.so" "$home/lib/plpgsql.so"
  cp -r --parents "$home/share" /usr/lib/locale/C.utf8 .
  mkdir -p usr/lib/postgresql
  ln -s "$home" usr/lib/postgresql/17
}

# Python ignores its bytecode unless the timestamps are preserved.
add_patroni() {
  python=$(basename "$(realpath /usr/bin/python3)")
  cp -rp --parents "/usr/lib/$python" /usr/bin/patroni /usr/bin/patronictl .
  rm -rf "usr/lib/$python"/config-*
  for module in cdiff click dateutil dns etcd patroni pkg_resources prettytable psutil psycopg2 six urllib3 wcwidth yaml; do
    cp -rp --parents "/usr/lib/python3/dist-packages/$module"* .
  done
  # shellcheck disable=SC2046
  add_programs /usr/bin/python3 /usr/bin/etcd /usr/bin/openssl $(find usr/lib/python3* -name '*.so' -printf '/%p\n')
}

add_valkey() {
  add_programs "$(command -v valkey-server)" "$(command -v valkey-cli)"
}

add_weed() {
  mkdir -p usr/bin
  strip -o usr/bin/weed "$(command -v weed)"
}

add_gitea() {
  add_programs /usr/bin/git /usr/bin/sqlite3 "$(command -v gitea)"
  mv ".$(command -v gitea)" usr/bin
}

for part; do "add_$part"; done
tar -c --mode=a+rX -- *
