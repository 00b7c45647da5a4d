# Runs etcd and Patroni in one replica of postgres(replicas = 3).
"""Patroni decides which server is the primary, and Icefield which copy of the data a cluster begins with. This script does the rest:

- The seed of a lineage founds a cluster of one member. The others join it as learners of etcd, and Patroni copies the data.
- From the first standby on, every commit waits for one.
- A primary that cannot commit hands over, and a standby that cannot catch up copies the data again.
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
import urllib.parse
import urllib.request
from pathlib import Path

SERVICE = os.environ["ICEFIELD_SERVICE"]
NAME = f"{SERVICE}-{os.environ['ICEFIELD_INDEX']}"
PEERS = [name for name in (f"{SERVICE}-{index}" for index in range(3)) if name != NAME]
PLANNED_LINEAGE = int(os.environ["ICEFIELD_LINEAGE"])
IS_SEED = os.environ["ICEFIELD_MEMBERSHIP"] in ("initial", "seed")
PASSWORD = os.environ["CLUSTER_PASSWORD"]
# It tells passwords apart, and is too short to reveal one.
PASSWORD_TAG = hashlib.sha256(PASSWORD.encode()).hexdigest()[:3]
SETTINGS = json.loads(Path(os.environ["FILE_SETTINGS_JSON"]).read_text())

PGDATA = Path(os.environ["PGDATA"])
VOLUME = Path(os.environ["VOLUME_DATA"])
LINEAGE = VOLUME / "lineage"
STATE = VOLUME / "cluster"
MEMBERSHIP = STATE / "membership.json"
CA, CERTIFICATE, KEY = "/tmp/ca.pem", "/tmp/member.pem", "/tmp/member.key"

LOCAL_ETCD = "http://127.0.0.1:2379"
ETCD_TLS_PORT = 2381
STATUS_PORT = int(os.environ["PORT_STATUS"])

# Two segments of WAL, in bytes.
MIN_FREE_SPACE = 32 << 20
# The time after which a fault counts as lasting, and that for which standbys stay ready during a failover, in seconds.
PATIENCE = 10
FAILOVER = 45

# Patroni takes these parameters only from etcd, because a standby's may not be lower than the primary's. None selects its default.
SHARED_PARAMETERS = {
    name: SETTINGS.get(name, "1GB" if name == "wal_keep_size" else None)
    for name in """max_connections max_locks_per_transaction max_prepared_transactions max_replication_slots max_wal_senders
        max_worker_processes track_commit_timestamp wal_keep_size wal_level""".split()
}

# The configuration that Patroni keeps in etcd.
DYNAMIC_CONFIG = {
    "ttl": 20,
    "loop_wait": 1,
    "retry_timeout": 8,
    "primary_start_timeout": 0,
    "synchronous_mode": True,
    "ignore_slots": [{"name": "icefield_backup"}],
    "postgresql": {"use_pg_rewind": True, "parameters": SHARED_PARAMETERS},
}

stopping = threading.Event()


class NotReady(Exception):
    """A condition that may pass by itself, or by the action that its message names."""


class Progress:
    """What the threads tell each other. Times are those of time.monotonic()."""

    waiting = "starting"
    committed = streamed = float("-inf")
    fatal = None


def age(moment):
    return time.monotonic() - moment


def request(url, body=None, method=None, headers=None, tls=None):
    """Sends and returns JSON. Returns None for an empty or plain response."""
    data = None if body is None else json.dumps(body).encode()
    try:
        with urllib.request.urlopen(urllib.request.Request(url, data, headers or {}, method=method), timeout=4, context=tls) as response:
            text = response.read()
        return json.loads(text) if text.startswith(b"{") else None
    except (OSError, ValueError, http.client.HTTPException) as error:
        raise NotReady(f"{url}: {error}") from error


def responses(names, ask):
    """Returns the result of `ask` for each name that has one."""
    results = {}
    for name in names:
        try:
            results[name] = ask(name)
        except NotReady:
            continue
    return results


def patroni(path, body=None, method=None, host="127.0.0.1"):
    login = base64.b64encode(f"postgres:{PASSWORD}".encode()).decode()
    return request(f"http://{host}:8008{path}", body, method, {"Authorization": f"Basic {login}"})


def status_of(name, path):
    return request(f"http://{name}:{STATUS_PORT}{path}")


def change_members(peer, action, body):
    tls = ssl.create_default_context(cafile=CA)
    tls.load_cert_chain(CERTIFICATE, KEY)
    return request(f"https://{peer}:{ETCD_TLS_PORT}/v3/cluster/member/{action}", body, tls=tls)


def script(*arguments, timeout=None):
    """Runs a function of postgres.sh, and returns its output."""
    try:
        result = subprocess.run(["sh", os.environ["FILE_POSTGRES_SH"], *arguments], capture_output=True, text=True, timeout=timeout)
    except subprocess.TimeoutExpired as error:
        raise NotReady(f"{arguments[0]} timed out") from error
    if result.returncode != 0:
        raise NotReady(result.stderr.strip())
    return result.stdout.strip()


def load(path):
    try:
        return json.loads(path.read_text())
    except FileNotFoundError:
        return None


def store(path, value):
    """Replaces a file atomically and durably."""
    draft = path.with_suffix(".new")
    draft.write_text(json.dumps(value))
    subprocess.run(["sync", draft], check=True)
    draft.rename(path)
    subprocess.run(["sync", path.parent, VOLUME], check=True)


def wait_until(step):
    """Repeats `step` until it returns. Meanwhile, the health check says what it waits for."""
    while True:
        try:
            return step()
        except NotReady as error:
            if str(error) != Progress.waiting:
                Progress.waiting = str(error)
                print(error)
        if stopping.wait(0.5):
            sys.exit()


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
    return {"lineage": load(LINEAGE) or 0, "votes": (load(MEMBERSHIP) or {}).get("votes", False), "password": PASSWORD_TAG}


def check_password():
    """Fails a rollout of the cluster's password, with which this replica could not reach the others."""
    for name, peer in responses(PEERS, lambda name: status_of(name, "/member")).items():
        if peer["password"] != PASSWORD_TAG:
            sys.exit(
                f"{name} runs with another {SERVICE}-cluster. To change that secret, stop all replicas: "
                f"icefield service scale {SERVICE} 0; icefield rollout retry {SERVICE}; icefield service scale {SERVICE} --reset"
            )


def voters(lineage):
    """Returns the lineage of each other replica that votes in a cluster of `lineage`, or of a later one."""
    peers = responses(PEERS, lambda name: status_of(name, "/member"))
    return {name: peer["lineage"] for name, peer in peers.items() if peer["votes"] and peer["lineage"] >= lineage}


def check_not_superseded():
    """Fails if another replica has continued without this one. Only a control plane from an older backup does not know that."""
    for name, peer in responses(PEERS, lambda name: status_of(name, "/member")).items():
        if peer["lineage"] > load(LINEAGE):
            raise NotReady(f"{name} has newer data than this replica: release the volumes of all others")


def become_member():
    """Founds or joins a cluster, unless this replica is in the planned one."""
    stored = load(LINEAGE) or 0
    if MEMBERSHIP.exists() and stored >= PLANNED_LINEAGE:
        return
    lineage = max(stored, PLANNED_LINEAGE)
    peers = voters(lineage)
    if not peers and not IS_SEED:
        raise NotReady("waiting for a replica that has the data")
    MEMBERSHIP.unlink(missing_ok=True)
    shutil.rmtree(STATE / "etcd", ignore_errors=True)
    if peers:
        peer, lineage = peers.popitem()
        membership = join(peer)
    else:
        script("initialize")
        # It has the settings of the previous cluster.
        (PGDATA / "patroni.dynamic.json").unlink(missing_ok=True)
        membership = {"members": [NAME], "votes": True}
    store(LINEAGE, lineage)
    store(MEMBERSHIP, membership)


def host_of(member):
    return urllib.parse.urlsplit(member["peerURLs"][0]).hostname


def join(peer):
    """Adds this replica to etcd as a learner, which does not count for the quorum before it has caught up."""
    for member in change_members(peer, "list", {})["members"]:
        # A member that has lost its log must not vote again. And etcd has room for only one learner.
        name = host_of(member)
        if name == NAME or member.get("isLearner") and not responses([name], lambda name: status_of(name, "/member")):
            change_members(peer, "remove", {"ID": member["ID"]})
    added = change_members(peer, "add", {"peerURLs": [peer_url(NAME)], "isLearner": True})
    return {"members": [host_of(member) for member in added["members"]], "votes": False}


def start_etcd():
    members = load(MEMBERSHIP)["members"]
    tls = {"cert-file": CERTIFICATE, "key-file": KEY, "trusted-ca-file": CA, "client-cert-auth": "true"}
    flags = tls | {f"peer-{flag}": value for flag, value in tls.items()} | {
        "name": NAME,
        "data-dir": STATE / "etcd",
        "listen-client-urls": f"{LOCAL_ETCD},https://0.0.0.0:{ETCD_TLS_PORT}",
        "advertise-client-urls": f"https://{NAME}:{ETCD_TLS_PORT}",
        "listen-peer-urls": peer_url("0.0.0.0"),
        "initial-advertise-peer-urls": peer_url(NAME),
        "initial-cluster": ",".join(f"{name}={peer_url(name)}" for name in members),
        "initial-cluster-state": "new" if members == [NAME] else "existing",
        # Members of another lineage have another token, and are rejected.
        "initial-cluster-token": load(LINEAGE),
        "pre-vote": "true",
        "auto-compaction-retention": "10m",
        "snapshot-count": 10000,
        "logger": "zap",
        "log-level": "error",
    }
    return subprocess.Popen(["etcd"] + [f"--{flag}={value}" for flag, value in flags.items()])


def become_voter(etcd):
    membership = load(MEMBERSHIP)
    if membership["votes"]:
        return
    lists = responses(voters(load(LINEAGE)), lambda peer: change_members(peer, "list", {})["members"])
    if not lists:
        raise NotReady("waiting for a replica that has the data")
    peer, members = lists.popitem()
    own = [member for member in members if host_of(member) == NAME]
    is_learner = bool(own) and own[0].get("isLearner")
    if not own or is_learner and etcd.poll() is not None:
        MEMBERSHIP.unlink()
        sys.exit("etcd has not joined its cluster, and will try again")
    if is_learner:
        change_members(peer, "promote", {"ID": own[0]["ID"]})
    store(MEMBERSHIP, membership | {"votes": True})


def check_quorum():
    try:
        request(f"{LOCAL_ETCD}/health")
    except NotReady as error:
        raise NotReady("etcd has no quorum: two replicas must reach each other") from error


def start_patroni():
    credentials = {"username": "postgres", "password": PASSWORD}
    # After a crash, PostgreSQL would come back without standbys, and Patroni would forget which of them it may promote.
    parameters = {"max_slot_wal_keep_size": "8GB", "restart_after_crash": "off"}
    # A new primary has its slots a moment after its promotion, and commits wait for the standby's next attempt, by default after 5 s.
    parameters = parameters | {"wal_retrieve_retry_interval": "500ms"} | SETTINGS
    config = {
        "scope": SERVICE,
        "name": NAME,
        "etcd3": {"url": LOCAL_ETCD, "use_proxies": True},
        "restapi": {"listen": "0.0.0.0:8008", "connect_address": f"{NAME}:8008", "authentication": credentials},
        "log": {"level": "WARNING"},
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
            "parameters": parameters,
        },
    }
    # With this section and no data, Patroni would create an empty database.
    if PGDATA.exists() and load(MEMBERSHIP)["members"] == [NAME]:
        config["bootstrap"] = {"dcs": DYNAMIC_CONFIG | {"postgresql": DYNAMIC_CONFIG["postgresql"] | {"parameters": own_parameters()}}}
    path = Path(os.environ["PATRONICTL_CONFIG_FILE"])
    path.write_text(json.dumps(config))
    return subprocess.Popen(["patroni", path])


def own_parameters():
    return {name: value for name, value in SHARED_PARAMETERS.items() if value is not None}


def is_primary():
    return (PGDATA / "postmaster.pid").exists() and not (PGDATA / "standby.signal").exists()


def commit_repeatedly():
    """Configures this server whenever it becomes the primary, and then proves that it can commit."""
    is_configured = False
    while not stopping.is_set():
        try:
            if not is_primary():
                raise NotReady("not the primary")
            if not is_configured:
                patroni("/primary")
                script("configure")
                patroni("/config", DYNAMIC_CONFIG, "PATCH")
                is_configured = True
            # This has no timeout, because each abandoned commit would keep its connection.
            script("commit", "on")
            Progress.committed = time.monotonic()
            stopping.wait(2)
        except NotReady:
            is_configured = False
            Progress.committed = float("-inf")
            stopping.wait(0.1)


def check_space():
    free = shutil.disk_usage(VOLUME).free
    if free < MIN_FREE_SPACE:
        raise NotReady(f"the disk is full: {free >> 20} MiB are free")


def check_primary():
    patroni("/primary")
    if age(Progress.committed) > PATIENCE:
        raise NotReady("the primary cannot commit: no standby confirms its writes, or it does not respond")


def leader_of(members):
    return next((member["name"] for member in members if member["role"] == "leader"), None)


def check_ready():
    """Passes on a primary that commits, and on a standby that has caught up with it, so that another replica may stop."""
    if Progress.waiting:
        raise NotReady(Progress.waiting)
    if not is_primary():
        check_space()
    try:
        check_quorum()
        leader = leader_of(patroni("/cluster")["members"])
        if leader is None:
            raise NotReady("there is no primary")
        if leader == NAME:
            check_primary()
            return script("update_passwords", timeout=PATIENCE)
        standbys = patroni("/primary", host=leader).get("replication", [])
    except NotReady:
        # A rollout replaces all unhealthy replicas at once, so the standbys must stay healthy during a failover.
        if age(Progress.streamed) > FAILOVER:
            raise
        return None
    if any(standby["application_name"] == NAME and standby["state"] == "streaming" for standby in standbys):
        if not patroni("/config").get("synchronous_mode_strict"):
            # From now on, commits wait instead of being acknowledged with one copy.
            patroni("/config", {"synchronous_mode_strict": True}, "PATCH")
            raise NotReady("switching to synchronous replication")
        Progress.streamed = time.monotonic()
    elif age(Progress.streamed) > PATIENCE:
        raise NotReady(f"not streaming from {leader}: {patroni('/patroni')['state']}")
    return None


class Watchdog:
    """Repairs what Patroni leaves alone."""

    def __init__(self):
        self.faults = {}

    def has_lasted(self, fault, details, seconds=PATIENCE):
        """Returns True if `fault` has had the same true `details` for `seconds`."""
        if self.faults.get(fault, (None,))[0] != details:
            self.faults[fault] = (details, time.monotonic())
        return bool(details) and age(self.faults[fault][1]) >= seconds

    def run(self):
        while not stopping.wait(2):
            try:
                check_not_superseded()
            except NotReady as error:
                Progress.fatal = str(error)
            for repair in (self.step_down, self.elect, self.copy_again, self.apply_settings):
                try:
                    repair()
                except NotReady:
                    continue

    def step_down(self):
        """Hands over from a primary that cannot write to its own disk."""
        fault = None
        if is_primary():
            try:
                check_space()
                if age(Progress.committed) > PATIENCE:
                    script("commit", "local", timeout=PATIENCE)
            except NotReady as error:
                fault = error
        if not self.has_lasted("primary", bool(fault), 4) or not responses(PEERS, lambda name: status_of(name, "/ready")):
            return
        if self.has_lasted("primary", True, 3 * PATIENCE):
            Progress.fatal = f"the primary cannot serve: {fault}"
        print(f"handing over, because the primary cannot serve: {fault}")
        patroni("/switchover", {"leader": NAME})

    def elect(self):
        """Promotes this standby if Patroni promotes none, because it had no synchronous standby when the primary failed.

        Each acknowledged write is on two replicas, so the more advanced of any two has them all.
        """
        positions = {}
        if leader_of(patroni("/cluster")["members"]) is None and patroni("/config").get("synchronous_mode_strict"):
            for name, member in responses([NAME, *PEERS], lambda name: patroni("/patroni", host=name)).items():
                if member["state"] == "running" and member["role"] == "replica" and member.get("timeline"):
                    locations = [member["xlog"].get(key) or 0 for key in ("received_location", "replayed_location")]
                    positions[name] = (member["timeline"], max(locations), name)
        # A position is final only when its server has stopped replaying.
        if self.has_lasted("election", positions) and len(positions) > 1 and max(positions.values())[2] == NAME:
            print("taking over, because there is no primary and this standby has the last writes")
            patroni("/failover", {"candidate": NAME})

    def copy_again(self):
        """Replaces the data of a standby that needs WAL which the primary has removed."""
        own = patroni("/patroni") if age(Progress.streamed) > PATIENCE and not is_primary() else {}
        position = own.get("xlog", {}).get("replayed_location")
        if self.has_lasted("standby", position, 3 * PATIENCE):
            leader = leader_of(patroni("/cluster")["members"])
            if leader in PEERS and script("lacks_wal", leader, str(position), timeout=PATIENCE) == "t":
                print(f"copying the data again, because {leader} has removed WAL that this standby needs")
                patroni("/reinitialize", {"force": True})

    def apply_settings(self):
        """Restarts a server that had to start with the higher limits of the previous primary: the primary first, one at a time."""
        members = patroni("/cluster")["members"]
        pending = [member for member in members if member.get("pending_restart")]
        first = min(pending, key=lambda member: (member["role"] != "leader", member["name"]), default={})
        is_due = first.get("name") == NAME and all(member["state"] in ("running", "streaming") for member in members)
        # A replica of another revision is about to be replaced.
        if self.has_lasted("settings", is_due, 4) and patroni("/config")["postgresql"].get("parameters") == own_parameters():
            if len(responses(PEERS, lambda name: status_of(name, "/ready"))) == len(PEERS):
                print("restarting PostgreSQL to apply its settings")
                patroni("/restart", {"restart_pending": True})


class StatusHandler(http.server.BaseHTTPRequestHandler):
    """Serves the checks and the status. It obeys no caller and reveals no secret, so it needs no authentication."""

    timeout = 5

    def do_GET(self):
        route = {"/member": describe, "/ready": check_ready, "/primary": check_primary}.get(self.path)
        try:
            status, body = (200, json.dumps(route())) if route else (404, "")
        except NotReady as error:
            status, body = 503, str(error)
        try:
            self.send_response(status)
            self.end_headers()
            self.wfile.write(body.encode())
        except ConnectionError:
            pass  # Checks hang up after the status line.

    def log_message(self, *_):
        pass


def supervise(etcd, patroni_process):
    """Runs until Patroni has stopped. The container then ends, and takes PostgreSQL along."""
    while not stopping.wait(0.1):
        for name, process in [("etcd", etcd), ("Patroni", patroni_process)]:
            if process.poll() is not None:
                sys.exit(f"{name} has exited")
        if Progress.fatal:
            sys.exit(Progress.fatal)
    if is_primary():
        # Clients are cut off during the checkpoint of the shutdown, and this one leaves little for it.
        responses(["checkpoint"], lambda function: script(function, timeout=2 * PATIENCE))
    patroni_process.terminate()
    while patroni_process.poll() is None and (PGDATA / "postmaster.pid").exists():
        time.sleep(0.1)
    # Patroni needs etcd to hand over the leader lock. Without a quorum it would keep trying.
    for process in (patroni_process, etcd):
        try:
            if process is etcd:
                process.terminate()
            process.wait(3)
        except subprocess.TimeoutExpired:
            process.kill()


def main():
    os.umask(0o077)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: stopping.set())
    try:
        # Patroni would only warn about an invalid setting.
        script("check_settings", *[f"--{name}={value}" for name, value in SETTINGS.items()])
    except NotReady as error:
        sys.exit(str(error))
    for program in ("etcd", "patroni", "openssl"):
        if not shutil.which(program):
            sys.exit(f"three replicas need {program}, which the image lacks")
    check_password()
    STATE.mkdir(exist_ok=True)
    issue_certificate()
    server = http.server.ThreadingHTTPServer(("", STATUS_PORT), StatusHandler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    wait_until(become_member)
    wait_until(check_not_superseded)
    etcd = start_etcd()
    wait_until(lambda: become_voter(etcd))
    # Patroni exits if it starts without a quorum, and the restarts of the replicas might then never overlap.
    wait_until(lambda: check_quorum() if etcd.poll() is None else sys.exit("etcd has exited"))
    # This way, PostgreSQL starts with the settings of this revision.
    responses(voters(load(LINEAGE)), lambda peer: patroni("/config", DYNAMIC_CONFIG, "PATCH", peer))
    patroni_process = start_patroni()
    Progress.waiting = None
    for work in (commit_repeatedly, Watchdog().run):
        threading.Thread(target=work, daemon=True).start()
    supervise(etcd, patroni_process)


if __name__ == "__main__":
    main()
