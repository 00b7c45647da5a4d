# Runs etcd and Patroni in one replica of postgres(replicas = 3).
"""Patroni decides which server is the primary. This script decides only how a replica becomes a member of the cluster:

- A cluster is founded when all three replicas respond, and none is a member of one. So a partition cannot create a second cluster.
- A replica with an empty volume replaces its predecessor in the existing cluster, and Patroni copies the primary's data.
- A replica with a restored volume never joins an existing cluster, which would undo the restore. Backups have no membership and no
  state of etcd, so once all replicas are restored, they found a new cluster.
"""

import base64
import hashlib
import http.client
import http.server
import json
import os
import shutil
import signal
import ssl
import subprocess
import sys
import threading
import time
import urllib.request
import uuid
from pathlib import Path

SERVICE = os.environ["ICEFIELD_SERVICE"]
NAMES = [f"{SERVICE}-{index}" for index in range(3)]
NAME = f"{SERVICE}-{os.environ['ICEFIELD_INDEX']}"
PASSWORD = os.environ["CLUSTER_PASSWORD"]
SETTINGS = json.loads(Path(os.environ["FILE_SETTINGS_JSON"]).read_text())

PGDATA = Path(os.environ["PGDATA"])
STATE = Path(os.environ["VOLUME_DATA"]) / "cluster"
ID = STATE / "id.json"
MEMBERSHIP = STATE / "membership.json"
CA, CERTIFICATE, KEY = "/tmp/ca.pem", "/tmp/member.pem", "/tmp/member.key"

LOCAL_ETCD = "http://127.0.0.1:2379"
LOCAL_PATRONI = "http://127.0.0.1:8008"
ETCD_TLS_PORT = 2381
STATUS_PORT = int(os.environ["PORT_STATUS"])

# The configuration that Patroni keeps in etcd.
DYNAMIC_CONFIG = {
    "ttl": 20,
    "loop_wait": 2,
    "retry_timeout": 8,
    "synchronous_mode": True,
    # Without a standby, commits wait instead of being acknowledged with one copy.
    "synchronous_mode_strict": True,
    "ignore_slots": [{"name": "icefield_backup"}],
    "postgresql": {"use_pg_rewind": True, "parameters": {"wal_keep_size": "1GB", "max_slot_wal_keep_size": "8GB"} | SETTINGS},
}

stopping = threading.Event()
configured = threading.Event()


class NotReady(Exception):
    """A condition that may pass by itself, or by the action that its message names."""


def request(url, body=None, method=None, headers=None, tls=None):
    """Sends and returns JSON."""
    data = None if body is None else json.dumps(body).encode()
    try:
        with urllib.request.urlopen(urllib.request.Request(url, data, headers or {}, method=method), timeout=4, context=tls) as response:
            return json.load(response)
    except (OSError, ValueError, http.client.HTTPException) as error:
        raise NotReady(f"{url}: {error}") from error


def load(path):
    return json.loads(path.read_text()) if path.exists() else None


def store(path, value):
    """Replaces a file of STATE atomically and durably."""
    draft = path.with_suffix(".new")
    draft.write_text(json.dumps(value))
    subprocess.run(["sync", draft], check=True)
    draft.rename(path)
    subprocess.run(["sync", STATE, STATE.parent], check=True)


def script(function):
    return subprocess.run(["sh", os.environ["FILE_POSTGRES_SH"], function])


def issue_certificate():
    """Creates this member's certificate for etcd. All members derive the same CA key from the cluster's password."""
    ed25519_pkcs8_header = bytes.fromhex("302e020100300506032b657004220420")
    ca_key = Path("/tmp/ca.der")
    ca_key.write_bytes(ed25519_pkcs8_header + hashlib.sha256(f"etcd CA:{PASSWORD}".encode()).digest())
    issue = "openssl req -x509 -config /dev/null -days 36500 -addext subjectKeyIdentifier=hash"
    for arguments in [
        f"-subj /CN=CA -key {ca_key} -out {CA} -addext basicConstraints=critical,CA:TRUE -addext keyUsage=keyCertSign",
        f"-subj /CN=member -newkey ed25519 -noenc -keyout {KEY} -out {CERTIFICATE} -CA {CA} -CAkey {ca_key}"
        f" -addext subjectAltName=DNS:{NAME} -addext authorityKeyIdentifier=keyid",
    ]:
        subprocess.run(f"{issue} {arguments}".split(), check=True)
    ca_key.unlink()


def peer_url(name):
    return f"https://{name}:2380"


def describe():
    """Returns this replica's status for the others. `data` is equal only for unused copies of the same backup."""
    try:
        data = hashlib.sha256((PGDATA / "backup_label").read_bytes()).hexdigest()
    except FileNotFoundError:
        data = load(ID) if PGDATA.exists() else None
    return {"id": load(ID), "data": data, "membership": load(MEMBERSHIP)}


def join():
    """Founds or joins a cluster. Returns the IDs of its `founders`, and the ID of the `seed`, whose data it began with."""
    replicas = {}
    for name in NAMES:
        try:
            replicas[name] = request(f"http://{name}:{STATUS_PORT}/member")
        except NotReady:
            continue
    members = {name: replica["membership"] for name, replica in replicas.items() if replica["membership"]}
    for membership in members.values():
        if load(ID) in membership["founders"]:
            return membership
    if not members:
        return found_cluster(replicas)
    if (PGDATA / "backup_label").exists():
        raise NotReady(f"this replica was restored, but not {' and '.join(members)}: restore the whole service")
    peer, membership = members.popitem()
    replace_predecessor(peer)
    return membership


def found_cluster(replicas):
    if missing := [name for name in NAMES if name not in replicas]:
        raise NotReady(f"no response from {' and '.join(missing)}")
    with_data = [replica for replica in replicas.values() if replica["data"]]
    if len({replica["data"] for replica in with_data}) > 1:
        raise NotReady("the replicas have different data: restore the same snapshot into all, or release all volumes but one")
    if NAME != NAMES[0]:
        raise NotReady(f"{NAMES[0]} has not founded the cluster yet")
    seed = with_data[0] if with_data else replicas[NAME]
    return {"founders": [replica["id"] for replica in replicas.values()], "seed": seed["id"]}


def replace_predecessor(peer):
    """Gives this replica a new identity in etcd, because a member that has lost its log must not vote again."""
    tls = ssl.create_default_context(cafile=CA)
    tls.load_cert_chain(CERTIFICATE, KEY)
    api = f"https://{peer}:{ETCD_TLS_PORT}/v3/cluster/member"
    for member in request(f"{api}/list", {}, tls=tls)["members"]:
        if member["peerURLs"] == [peer_url(NAME)]:
            request(f"{api}/remove", {"ID": member["ID"]}, tls=tls)
    request(f"{api}/add", {"peerURLs": [peer_url(NAME)]}, tls=tls)


def become_member():
    reason = None
    while not MEMBERSHIP.exists():
        try:
            membership = join()
        except NotReady as error:
            if str(error) != reason:
                reason = str(error)
                print(f"waiting to join the cluster: {reason}")
            if stopping.wait(1):
                sys.exit()
            continue
        if load(ID) == membership["seed"]:
            script("initialize").check_returncode()
        elif load(ID) in membership["founders"] and PGDATA.exists():
            # This is an unused copy of the seed's backup. Only the seed may be able to become the first primary.
            shutil.rmtree(PGDATA)
        store(MEMBERSHIP, membership)


def start_etcd():
    founders = load(MEMBERSHIP)["founders"]
    tls = {"cert-file": CERTIFICATE, "key-file": KEY, "trusted-ca-file": CA, "client-cert-auth": "true"}
    flags = tls | {f"peer-{flag}": value for flag, value in tls.items()} | {
        "name": NAME,
        "data-dir": STATE / "etcd",
        "listen-client-urls": f"{LOCAL_ETCD},https://0.0.0.0:{ETCD_TLS_PORT}",
        "advertise-client-urls": f"https://{NAME}:{ETCD_TLS_PORT}",
        "listen-peer-urls": peer_url("0.0.0.0"),
        "initial-advertise-peer-urls": peer_url(NAME),
        "initial-cluster": ",".join(f"{name}={peer_url(name)}" for name in NAMES),
        "initial-cluster-state": "new" if load(ID) in founders else "existing",
        # Members of the cluster from before a restore have another token, and are rejected.
        "initial-cluster-token": "-".join(founders),
        "pre-vote": "true",
        "auto-compaction-retention": "10m",
        "snapshot-count": 10000,
        "logger": "zap",
        "log-level": "error",
    }
    return subprocess.Popen(["etcd"] + [f"--{flag}={value}" for flag, value in flags.items()])


def wait_for_quorum(etcd):
    """Patroni exits if it starts without one, and the restarts of the replicas might then never overlap."""
    print("waiting for a quorum of etcd")
    while etcd.poll() is None:
        try:
            request(f"{LOCAL_ETCD}/health")
            return
        except NotReady:
            if stopping.wait(0.5):
                sys.exit()
    sys.exit("etcd has exited")


def start_patroni():
    credentials = {"username": "postgres", "password": PASSWORD}
    config = {
        "scope": SERVICE,
        "name": NAME,
        "etcd3": {"url": LOCAL_ETCD, "use_proxies": True},
        "restapi": {"listen": "0.0.0.0:8008", "connect_address": f"{NAME}:8008", "authentication": credentials},
        "watchdog": {"mode": "off"},
        "postgresql": {
            "listen": "0.0.0.0:5432",
            "connect_address": f"{NAME}:5432",
            "data_dir": str(PGDATA),
            "pgpass": "/tmp/pgpass",
            "use_unix_socket": True,
            "use_unix_socket_repl": True,
            "authentication": {"superuser": credentials, "replication": credentials},
            "basebackup": {"checkpoint": "fast"},
            "parameters": SETTINGS,
        },
    }
    # With this section and no data, Patroni would create an empty database.
    if PGDATA.exists() and load(ID) == load(MEMBERSHIP)["seed"]:
        config["bootstrap"] = {"dcs": DYNAMIC_CONFIG}
    path = Path(os.environ["PATRONICTL_CONFIG_FILE"])
    path.write_text(json.dumps(config))
    return subprocess.Popen(["patroni", path])


def configure_if_primary():
    """Applies this revision's settings and passwords. At the end of a rollout, some replica of the new revision has done that."""
    login = base64.b64encode(f"postgres:{PASSWORD}".encode()).decode()
    try:
        request(f"{LOCAL_PATRONI}/primary")
        request(f"{LOCAL_PATRONI}/config", DYNAMIC_CONFIG, "PUT", {"Authorization": f"Basic {login}"})
    except NotReady:
        return
    if script("configure").returncode == 0:
        configured.set()


def check_primary():
    if not configured.is_set():
        raise NotReady("not the primary")
    request(f"{LOCAL_PATRONI}/primary")


def check_ready():
    """Passes on the primary, and on a standby that has caught up with it, so that a rollout can stop another replica."""
    request(f"{LOCAL_ETCD}/health")
    leaders = [member["name"] for member in request(f"{LOCAL_PATRONI}/cluster")["members"] if member["role"] == "leader"]
    if not leaders:
        raise NotReady("there is no primary")
    if leaders == [NAME]:
        check_primary()
        return
    standbys = request(f"http://{leaders[0]}:8008/primary").get("replication", [])
    if not any(standby["application_name"] == NAME and standby["state"] == "streaming" for standby in standbys):
        raise NotReady("not streaming from the primary")


class StatusHandler(http.server.BaseHTTPRequestHandler):
    """Serves the checks and the status. It changes nothing and reveals no secret, so it needs no authentication."""

    timeout = 5

    def do_GET(self):
        route = {"/member": describe, "/ready": check_ready, "/primary": check_primary}.get(self.path)
        try:
            status, body = (200, route()) if route else (404, None)
        except NotReady as error:
            status, body = 503, str(error)
        try:
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())
        except ConnectionError:
            pass  # Checks hang up after the status line.

    def log_message(self, *_):
        pass


def supervise(etcd, patroni):
    """Runs until both have exited. As PID 1, this also reaps PostgreSQL, and takes it along if Patroni dies."""
    next_attempt = 0
    terminated = False
    while True:
        pid, _ = os.waitpid(-1, os.WNOHANG)
        if pid == patroni.pid and terminated:
            # Last, because Patroni needs it to hand over the leader lock.
            etcd.terminate()
            etcd.wait()
            return
        if pid in (etcd.pid, patroni.pid):
            sys.exit(f"{'etcd' if pid == etcd.pid else 'Patroni'} has exited")
        if stopping.is_set() and not terminated:
            os.kill(patroni.pid, signal.SIGTERM)
            terminated = True
        if not terminated and not configured.is_set() and time.monotonic() >= next_attempt:
            configure_if_primary()
            next_attempt = time.monotonic() + 1
        if pid == 0:
            time.sleep(0.1)


def main():
    if NAME not in NAMES:
        sys.exit("postgres() cannot be scaled beyond three replicas")
    os.umask(0o077)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: stopping.set())
    STATE.mkdir(exist_ok=True)
    if not ID.exists():
        store(ID, uuid.uuid4().hex)
    issue_certificate()
    server = http.server.ThreadingHTTPServer(("", STATUS_PORT), StatusHandler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    become_member()
    etcd = start_etcd()
    wait_for_quorum(etcd)
    supervise(etcd, start_patroni())


if __name__ == "__main__":
    main()
