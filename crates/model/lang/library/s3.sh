# Starts, configures and checks the SeaweedFS of s3_store(). The first argument names a function.
# shellcheck shell=sh
set -eu

serve() {
  {
    until configure; do sleep 1; done
    while :; do
      update_keys || true
      sleep 2
    done
  } &

  # The official image has a filer.toml that keeps the metadata outside of the volume. One in the working directory takes precedence.
  cd /tmp
  printf '[leveldb2]\nenabled = true\ndir = "%s/filer"\n' "$VOLUME_DATA" >filer.toml

  # The gateway's gRPC port would let any client add credentials. It cannot be disabled or bound separately, and one gateway does not need
  # it. With mutual TLS and no certificates, no handshake succeeds.
  export WEED_GRPC_CA=/dev/null WEED_GRPC_S3_CERT=/dev/null WEED_GRPC_S3_KEY=/dev/null

  # Without any key, the gateway would admit everybody. Nobody knows this one.
  AWS_SECRET_ACCESS_KEY=$(od -An -N16 -tx1 /dev/urandom | tr -d ' ')
  export AWS_ACCESS_KEY_ID=nobody AWS_SECRET_ACCESS_KEY

  # Only the S3 gateway authenticates its clients, so the other components listen on loopback.
  exec weed -logtostderr server -dir="$VOLUME_DATA" -ip=127.0.0.1 -master.peers=none -master.volumeSizeLimitMB=1024 \
    -volume.max=10000 -volume.preStopSeconds=0 -s3 -s3.ip.bind=0.0.0.0 -s3.port.iceberg=0
}

shell() {
  printf '%s\n' "$1" | weed shell -master=127.0.0.1:9333 -filer=127.0.0.1:8888
}

# `weed shell` exits with 0 even if its command fails, so this looks at the output. Arguments: a command, and text to expect.
responds() {
  case $(shell "$1" 2>&1) in
    *"$2"*) ;;
    *) return 1 ;;
  esac
}

configure() {
  # The topology has disks once the volume server has registered.
  responds volume.list 'hdd(volume:' &&
    responds 'fs.configure -locationPrefix=/buckets/ -fsync -volumeGrowthCount=1 -apply' '"fsync"' &&
    { responds s3.bucket.list "$(printf ' %s\t' "$BUCKET")" || responds "s3.bucket.create -name=$BUCKET" 'created bucket'; }
}

# Clients get a new key once this has passed with it.
check() {
  [ "$(cat "$FILE_KEYS")" = "$(cat /tmp/keys 2>/dev/null)" ]
}

# A static configuration file could not revoke an old key. On a busy machine, this takes longer than a check may.
update_keys() {
  if check; then return; fi
  keys=$(cat "$FILE_KEYS")
  printf '%s\n' "$keys" | while read -r key secret; do
    responds "s3.configure -user=$key -access_key=$key -secret_key=$secret -actions=Admin -apply" '"credentials"' || exit 1
  done || return 1
  files=$(shell 'fs.ls /etc/iam/identities' 2>/dev/null)
  # After a failed listing, the old keys would count as revoked.
  case $files in *admin.json*) ;; *) return 1 ;; esac
  for file in $files; do
    key=${file%.json}
    case $key in admin-v*) ;; *) continue ;; esac
    case $keys in *"$key "*) ;; *) responds "s3.configure -user=$key -delete -apply" '"credentials"' || return 1 ;; esac
  done
  printf %s "$keys" >/tmp/keys
}

"$@"
