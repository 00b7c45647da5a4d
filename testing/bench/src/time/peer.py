"""Makes scenarios with tsnkit's generator, and has its methods solve each. Prints a line of JSON for each scenario."""

import contextlib, importlib, io, itertools, json, signal, sys, time

import networkx, numpy, pandas
from tsnkit import core
from tsnkit.data.dataset_spec import TOPO_FUNC, generate_flowset

methods, limit = sys.argv[1].split(","), int(sys.argv[2])
load_stream, load_network = core.load_stream, core.load_network


class Late(BaseException):
    pass


def interrupt(*_):
    raise Late


def solve(name):
    """Returns true if the method finds a schedule, and its seconds. Reading the files is not counted."""
    method = getattr(importlib.import_module(f"tsnkit.algorithms.{name}"), name)(1)
    streams, network = load_stream("task.csv"), load_network("topo.csv")
    core.load_stream, core.load_network = lambda _: streams, lambda _: network
    start = time.perf_counter()
    signal.alarm(limit)
    try:
        with contextlib.redirect_stdout(io.StringIO()):
            method.init("task.csv", "topo.csv")
            method.prepare()
            solved = method.solve().result == core.Result.schedulable
    except (Late, Exception):
        solved = False
    signal.alarm(0)
    return solved, time.perf_counter() - start


signal.signal(signal.SIGALRM, interrupt)
# Line, ring, tree and mesh; harmonic and other periods; small and large frames, with loose and tight deadlines.
for seed, (topology, flows, periods, (sizes, deadlines)) in enumerate(
    itertools.product(range(4), (40, 100, 220), (3, 4, 5), ((2, 1), (3, 3)))
):
    numpy.random.seed(seed)
    graph = networkx.DiGraph(TOPO_FUNC[topology](8, num_queue=8, data_rate=1, header="topo"))
    generate_flowset(graph, sizes, periods, deadlines, flows, 8, 8, "task")
    scenario = {
        "links": [[*json.loads(row.link.replace("(", "[").replace(")", "]")), row.t_proc] for row in pandas.read_csv("topo.csv").itertuples()],
        "flows": [[row.src, json.loads(row.dst)[0], row.size, row.period, row.deadline] for row in pandas.read_csv("task.csv").itertuples()],
        "methods": {name: solve(name) for name in methods},
    }
    print(json.dumps(scenario), flush=True)
