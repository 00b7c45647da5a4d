"""Builds a compiled time-sensitive network of namespaces, sends its flows, and counts the frames outside their windows.

Nodes run the commands of their units. A switch is a bridge whose gates and VLANs are read from its YANG file. The kernel stamps
each frame as it arrives at the far end of each link. The result has these counts, with gates and without them:

    sent, received  the frames of flows
    outside         those that were seen outside their window on some link
    at_the_edge     those that a sender's gate let pass in its last moment, so that their stamp is just after the window
    others          the frames of other traffic
    intruders       those that a gate has let pass within a window
"""

import json, random, shlex, socket, struct, subprocess, sys, time
from ctypes import CDLL
from pathlib import Path

SO_RCVBUFFORCE, SO_TIMESTAMPNS, SO_TXTIME, CLOCK_TAI, ETH_P_ALL = 33, 35, 61, 11, 3
# The time from a gate's decision to the stamp at the other end, by which a frame may seem to be late. 5 us were measured.
STAMPING = 50_000
PORT, OTHER_TYPE = 5000, b"\x88\xb5"

directory, wanted = Path(sys.argv[1]), int(sys.argv[2])
flows = json.loads((directory / "flows.json").read_text())
hops = [(flow, hop) for flow in flows for hop in flow["hops"]]
links = {tuple(sorted((hop[end]["owner"], hop[end]["port"]) for end in ("from", "to"))) for _, hop in hops}
machines = {owner for link in links for owner, _ in link}
libc, gated = CDLL(None), set()


def nanos(text):
    number = text.rstrip("nums")
    return int(number) * {"ns": 1, "us": 10**3, "ms": 10**6, "s": 10**9}[text[len(number):]]


def enter(machine):
    with open(f"/run/netns/{machine}") as namespace:
        assert libc.setns(namespace.fileno(), 0) == 0


def run(command):
    subprocess.run(command.split(), check=True)


def commands(unit):
    return [line.removeprefix("ExecStart=") for line in unit.read_text().splitlines() if line.startswith("ExecStart=")]


def set_up_node(name):
    enter(name)
    units = directory / f"nodes/{name}/systemd/system"
    for command in commands(units / "icefield-flows.service"):
        run(command)
        if " taprio " in command:
            gated.add((name, command.split()[4]))
    for unit in units.glob("icefield-gates-*.service"):
        subprocess.Popen(shlex.split(commands(unit)[0]))


def set_up_switch(name, config):
    enter(name)
    # Unlike a cable, veth leaves a frame its socket, whose launch times would count here too. A promiscuous bridge copies frames.
    run("ip link add br0 up promisc on type bridge vlan_filtering 1")
    for port in {port for link in links for owner, port in link if owner == name}:
        run(f"ip link set {port} master br0 up")
        run(f"tc qdisc add dev {port} clsact")
        for priority in {flow["priority"] for flow in flows}:
            run(f"tc filter add dev {port} ingress protocol 802.1Q flower vlan_prio {priority} action skbedit priority {priority}")
    [bridge] = config["ieee802-dot1q-bridge:bridges"]["bridge"]
    for vlan in bridge["component"][0]["filtering-database"]["vlan-registration-entry"]:
        for member in vlan["port-map"]:
            run(f"bridge vlan add dev swp{member['port-ref']} vid {vlan['vids']}")
    for interface in config["ietf-interfaces:interfaces"]["interface"]:
        table = interface["ieee802-dot1q-bridge:bridge-port"]["ieee802-dot1q-sched-bridge:gate-parameter-table"]
        entries = table["admin-control-list"]["gate-control-entry"]
        gates = " ".join(f"sched-entry S {entry['gate-states-value']:x} {entry['time-interval-value']}" for entry in entries)
        classes = "num_tc 8 map 0 1 2 3 4 5 6 7 0 0 0 0 0 0 0 0 queues " + " ".join(f"1@{queue}" for queue in range(8))
        run(f"tc qdisc add dev {interface['name']} parent root taprio {classes} base-time 0 {gates} clockid CLOCK_TAI")
        gated.add((name, interface["name"]))


def set_up():
    for machine in machines:
        run(f"ip netns add {machine}")
    for (one, one_port), (other, other_port) in links:
        queues = "numtxqueues 8 numrxqueues 8"
        run(f"ip link add {one_port} netns {one} {queues} type veth peer name {other_port} netns {other} {queues}")
    switches = {path.stem: json.loads(path.read_text()) for path in directory.glob("switches/*.json")}
    for node in machines - switches.keys():
        set_up_node(node)
    # The gates of nodes must outlast a pulled cable.
    for state in ("up", "down"):
        for owner, port in (end for link in links for end in link if end[0] in switches):
            run(f"ip -n {owner} link set {port} {state}")
        time.sleep(2)
    for switch, config in switches.items():
        set_up_switch(switch, config)


def open_socket(machine, *kind):
    enter(machine)
    opened = socket.socket(*kind)
    opened.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 64 << 20)
    opened.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMPNS, 1)
    opened.setblocking(False)
    return opened


def open_tap(end):
    tap = open_socket(end["owner"], socket.AF_PACKET, socket.SOCK_RAW, 0)
    tap.bind((end["port"], ETH_P_ALL))
    return tap


def arrivals(opened):
    """Yields each waiting packet with its time, but for those that are leaving."""
    while True:
        try:
            packet, [(_, _, stamp)], _, origin = opened.recvmsg(2048, 64)
        except BlockingIOError:
            return
        seconds, rest = struct.unpack("qq", stamp)
        if opened.family != socket.AF_PACKET or origin[2] != socket.PACKET_OUTGOING:
            yield packet, seconds * 10**9 + rest


def send(flow, sender, number):
    data, every, control = struct.pack("!I", number).ljust(flow["bytes"]), nanos(flow["every"]), []
    if "launch" in flow:
        launch = (time.clock_gettime_ns(CLOCK_TAI) // every + 1) * every + nanos(flow["launch"])
        control = [(socket.SOL_SOCKET, SO_TXTIME, struct.pack("Q", launch))]
    sender.sendmsg([data], control, 0, (flow["addresses"][1], PORT))


def measure(frames):
    senders = [open_socket(flow["source"], socket.AF_INET, socket.SOCK_DGRAM) for flow in flows]
    receivers = [open_socket(flow["to"], socket.AF_INET, socket.SOCK_DGRAM) for flow in flows]
    for flow, sender, receiver in zip(flows, senders, receivers):
        receiver.bind((flow["addresses"][1], PORT))
        if "launch" in flow:
            sender.setsockopt(socket.SOL_SOCKET, SO_TXTIME, struct.pack("iI", CLOCK_TAI, 0))
        # The first datagram waits for ARP, and is not counted.
        send(flow, sender, 0)
    time.sleep(0.2)
    for receiver in receivers:
        list(arrivals(receiver))
    taps, noise = [open_tap(hop["to"]) for _, hop in hops], [open_tap(flow["hops"][0]["from"]) for flow in flows]
    period, rounds = max(nanos(flow["every"]) for flow in flows), -(-frames // len(flows))
    for number in range(rounds):
        time.sleep((period - time.clock_gettime_ns(CLOCK_TAI) % period + random.randrange(period * 9 // 10)) / 1e9)
        for at in random.sample(range(len(flows)), len(flows)):
            send(flows[at], senders[at], number)
        random.choice(noise).send(b"\xff" * 6 + b"\x02" * 6 + OTHER_TYPE + bytes(1400))
    time.sleep(0.2)
    outside, at_the_edge, others, intruders = set(), 0, 0, 0
    for (flow, hop), tap in zip(hops, taps):
        every, opens, closes = (nanos(text) for text in (flow["every"], hop["opens"], hop["closes"]))
        for frame, at in arrivals(tap):
            if frame[12:14] == OTHER_TYPE and (hop["from"]["owner"], hop["from"]["port"]) in gated:
                others += 1
                intruders += opens + STAMPING < at % every < closes
            elif frame[12:14] == b"\x08\x00" and frame[30:34] == socket.inet_aton(flow["addresses"][1]):
                if hop is flow["hops"][0] and closes < at % every < closes + STAMPING:
                    at_the_edge += 1
                elif not opens <= at % every <= closes:
                    outside.add((flow["name"], frame[42:46]))
    received = sum(len(list(arrivals(receiver))) for receiver in receivers)
    for opened in senders + receivers:
        opened.close()
    counts = {"outside": len(outside), "at_the_edge": at_the_edge, "others": others, "intruders": intruders}
    return {"sent": rounds * len(flows), "received": received, **counts}


set_up()
# A qdisc begins with the next cycle, and a bridge forwards a moment after its ports are up.
time.sleep(2)
result = {"with_gates": measure(wanted)}
for machine, port in {(hop["from"]["owner"], hop["from"]["port"]) for _, hop in hops}:
    run(f"tc -n {machine} qdisc del dev {port} root")
result["without_gates"] = measure(wanted // 10)
print("result:", json.dumps(result), flush=True)
